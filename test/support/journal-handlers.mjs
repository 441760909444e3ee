// Task types that record the events of each run as JSON lines, in one file per process or named node. Tests use
// them to see what handlers did, independently of what the mesh reports. JOURNAL_FOLDER names the folder.
import { execFileSync } from "node:child_process";
import { appendFileSync, existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { performance } from "node:perf_hooks";
import { clearInterval, setInterval } from "node:timers";
import { setImmediate as nextTurn, setTimeout as delay } from "node:timers/promises";

/** Interval between a run's "running" events. */
const RUNNING_EVENT_MS = 50;
/** Ensures that a failing test still finishes. */
const MAX_BURN_MS = 20_000;

/**
 * @typedef {{ id: string, data: unknown, attempt: number }} Task
 * @typedef {{ signal: AbortSignal, fence: number, progress: (percent: number) => void,
 *   results: () => Promise<unknown>,
 *   submit: (type: string, data?: unknown, options?: object) => Promise<{ id: string }>,
 *   log: { info: (message: string, fields?: Readonly<Record<string, unknown>>) => void, warn: (message: string) => void } }} Context
 */

/**
 * @param {string} node
 * @param {string} event
 * @param {Task} task
 * @param {Context} context
 * @param {string} [reason]
 */
function writeEvent(node, event, task, context, reason) {
  const { pid } = process;
  const atNs = String(process.hrtime.bigint());
  const line = {
    event,
    id: task.id,
    attempt: task.attempt,
    fence: context.fence,
    pid,
    node,
    atNs,
    reason,
  };
  // A single O_APPEND write keeps each line intact, even if the process is killed.
  appendFileSync(join(journalFolder(), `${node}.jsonl`), `${JSON.stringify(line)}\n`);
}

function journalFolder() {
  const configured = process.env["JOURNAL_FOLDER"];
  if (configured === undefined) throw new Error("JOURNAL_FOLDER is not set");
  return configured;
}

/**
 * The duration of a run: `{ms}`, or `{slowMs}` on the node `{slowNode}`.
 * @param {unknown} data
 * @param {string} node
 */
function msOf(data, node) {
  const { ms, slowNode, slowMs } =
    /** @type {{ ms: number, slowNode?: string, slowMs: number }} */ (data);
  return node === slowNode ? slowMs : ms;
}

/**
 * Whether this is the task's first run. The first call creates a marker file.
 * @param {Task} task
 */
function isFirstRun({ id }) {
  try {
    writeFileSync(join(journalFolder(), `${id}.first`), "", { flag: "wx" });
    return true;
  } catch {
    return false;
  }
}

/** @type {(task: Task, context: Context) => null} */
function tells(task, { log, progress }) {
  log.info("begins", { attempt: task.attempt });
  progress(1);
  progress(99);
  log.warn("ends");
  if (shouldFail(task)) throw new Error(`attempt ${String(task.attempt)} fails on purpose`);
  return null;
}

/**
 * Submits two tasks and one that depends on both, and returns their ids. Accepts `{failures: n}` like `hold`.
 * @param {Task} task
 * @param {Context} context
 */
async function family(task, context) {
  const parts = await Promise.all([1, 2].map((part) => context.submit("process", part)));
  const after = parts.map(({ id }) => id);
  const dependent = await context.submit("process", "whole", {
    after,
    key: "whole",
    priority: "high",
  });
  if (shouldFail(task)) throw new Error(`attempt ${String(task.attempt)} fails on purpose`);
  return [...after, dependent.id];
}

/**
 * Whether this attempt should fail.
 * @param {Task} task
 */
function shouldFail({ data, attempt }) {
  const { failures = 0 } = /** @type {{ failures?: number }} */ (data);
  return attempt <= failures;
}

/**
 * The handlers of one node.
 * @param {string} node
 */
export function handlersOf(node) {
  /** @type {(event: string, task: Task, context: Context, reason?: string) => void} */
  const record = (event, task, context, reason) => writeEvent(node, event, task, context, reason);
  /** @type {(task: Task, context: Context) => void} */
  const recordAbort = (task, context) => {
    const { signal } = context;
    const onAbort = () => record("aborted", task, context, signal.reason.reason);
    // An abort can arrive between the start of a handler and its first use of the signal.
    if (signal.aborted) onAbort();
    else signal.addEventListener("abort", onAbort);
  };
  return {
    /** Records its start and finishes immediately. */
    note: (/** @type {Task} */ task, /** @type {Context} */ context) => {
      record("started", task, context);
      return { pid: process.pid };
    },

    /**
     * Runs for `{ms}` or until it is aborted, and records which. With `{failures: n}`, its first n attempts
     * fail.
     */
    hold: async (/** @type {Task} */ task, /** @type {Context} */ context) => {
      record("started", task, context);
      recordAbort(task, context);
      const runningTimer = setInterval(() => record("running", task, context), RUNNING_EVENT_MS);
      await delay(msOf(task.data, node), undefined, { signal: context.signal }).finally(() => {
        clearInterval(runningTimer);
      });
      const fails = shouldFail(task);
      record(fails ? "failed" : "ended", task, context);
      if (fails) throw new Error(`attempt ${String(task.attempt)} fails on purpose`);
      return { pid: process.pid };
    },

    family,
    "family-in-thread": { thread: true, handler: family },

    /** Returns the results of its dependencies. */
    gather: (/** @type {Task} */ _, /** @type {Context} */ context) => context.results(),

    /** Kills its process from outside, as the OOM killer does. */
    lethal: (/** @type {Task} */ task, /** @type {Context} */ context) => {
      record("started", task, context);
      execFileSync("kill", ["-KILL", String(process.pid)]);
      return null;
    },

    /** Finishes immediately, unless its data is "poison": then it kills its process. */
    risky: (/** @type {Task} */ task, /** @type {Context} */ context) => {
      record("started", task, context);
      if (task.data === "poison") process.kill(process.pid, "SIGKILL");
      return null;
    },

    /** Exits its process or thread. */
    exits: (/** @type {Task} */ task, /** @type {Context} */ context) => {
      record("started", task, context);
      process.exit(1);
    },

    /** Throws a value that cannot be inspected. */
    "throws-odd": (/** @type {Task} */ task, /** @type {Context} */ context) => {
      record("started", task, context);
      const { proxy, revoke } = Proxy.revocable({}, {});
      revoke();
      throw proxy;
    },

    /**
     * The first run blocks the event loop for `{ms}`, then records whether it was aborted. Later runs finish
     * immediately.
     */
    block: async (/** @type {Task} */ task, /** @type {Context} */ context) => {
      record("started", task, context);
      recordAbort(task, context);
      if (isFirstRun(task)) {
        const untilMs = performance.now() + msOf(task.data, node);
        while (performance.now() < untilMs);
        record("unblocked", task, context);
        await nextTurn();
        record(context.signal.aborted ? "stopped" : "went on", task, context);
      }
      record("ended", task, context);
      return { pid: process.pid };
    },

    /** Reports each of `{percents}` and then fails. Each action waits for a file `<id>.<attempt>.<percent or "fail">`. */
    progressing: async (/** @type {Task} */ task, /** @type {Context} */ context) => {
      const { percents } = /** @type {{ percents: number[] }} */ (task.data);
      const permission = async (/** @type {number | "fail"} */ action) => {
        while (!existsSync(join(journalFolder(), `${task.id}.${task.attempt}.${action}`)))
          await delay(RUNNING_EVENT_MS, undefined, { signal: context.signal });
      };
      record("started", task, context);
      for (const percent of percents) {
        await permission(percent);
        context.progress(percent);
      }
      await permission("fail");
      throw new Error(`attempt ${String(task.attempt)} fails on purpose`);
    },

    /** Runs for `{ms}`, or for `{slowMs}` on the node `{slowNode}`. */
    uneven: async (/** @type {Task} */ task, /** @type {Context} */ { signal }) => {
      await delay(msOf(task.data, node), undefined, { signal });
      return null;
    },

    /** Spins without yielding until it is aborted or `MAX_BURN_MS` has passed. */
    burn: {
      thread: true,
      handler: (/** @type {Task} */ task, /** @type {Context} */ context) => {
        record("started", task, context);
        const deadlineMs = Date.now() + MAX_BURN_MS;
        while (!context.signal.aborted && Date.now() < deadlineMs) Math.sqrt(2);
        record("aborted", task, context, context.signal.reason.reason);
      },
    },

    /** Logs two lines and reports progress twice. With `{failures: n}`, its first n attempts fail. */
    tells,
    "tells-apart": { thread: true, handler: tells },

    /** Like `hold`, but ignores an abort, so that its result arrives too late. */
    stubborn: async (/** @type {Task} */ task, /** @type {Context} */ context) => {
      record("started", task, context);
      recordAbort(task, context);
      // Waits in steps, so that time spent frozen does not count.
      for (
        let remainingMs = msOf(task.data, node);
        remainingMs > 0;
        remainingMs -= RUNNING_EVENT_MS
      )
        await delay(RUNNING_EVENT_MS);
      record("ended", task, context);
      return { pid: process.pid };
    },
  };
}

export default handlersOf(String(process.pid));
