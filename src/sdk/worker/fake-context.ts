// Runs a handler in a unit test, without a mesh.
import { randomUUID } from "node:crypto";
import type { ChildOptions } from "../../contract/task-types/index.js";
import {
  type AbortReason,
  AttemptAborted,
  type AwaitedResult,
  type HandledTask,
  type HandlerContext,
  RetryAfterError,
  type TaskResult,
} from "../../worker/attempts/handler.js";
import type { LogLevel } from "../../worker/attempts/log-line.js";
import { stringifyField } from "../../contract/input/json-text.js";
import type { AsJson } from "../../contract/task-types/index.js";
import { describeThrown, resultOf } from "../../worker/attempts/outcome.js";
import type { Entry } from "../../contract/workflow/journal.js";
import { CallKind, FactType } from "../../gen/mesh/v1/workflow.js";
import { parseResult, validateBlock } from "../../worker/attempts/workflow/arguments.js";
import { durableCalls, guarded } from "../../worker/attempts/workflow/calls.js";
import { type Declarable, DECLARE } from "../../worker/attempts/workflow/declaration.js";
import { read, related } from "../../worker/attempts/workflow/requests.js";
import { currentScope } from "../../worker/attempts/workflow/scope.js";
import { chunkOf, SplitCharacters } from "../../worker/attempts/split-characters.js";
import { progressOf } from "../../worker/attempts/progress.js";
import { type BatchHandler, callBatch } from "./batch-handler.js";
import type { Handler } from "./handlers.js";
import { MemoryTask } from "./memory-task.js";
import { StrictRuns } from "./strict-runs.js";

export interface FakeContextOptions {
  /** Attempt number. Default: 1. */
  readonly attempt?: number | undefined;
  /** Default: 3. */
  readonly maxAttempts?: number | undefined;
  readonly fence?: number | undefined;
  /** Results of the task's dependencies. Default: none. */
  readonly results?: readonly AwaitedResult[] | undefined;
  /** Results by step name. The functions of these steps are not called. */
  readonly steps?: Readonly<Record<string, unknown>> | undefined;
  /** Values of events, by name. A wait for any other event times out, or throws if it has no timeout. */
  readonly events?: Readonly<Record<string, unknown>> | undefined;
  /** Outcomes of the children, in submission order. Default: each completes with null. */
  readonly children?: readonly Partial<TaskResult>[] | undefined;
  /** Outcomes of further descendants, which follow the children in a wait for descendants. Default: none. */
  readonly descendants?: readonly Partial<TaskResult>[] | undefined;
}

/** A test context that records the handler's calls. */
export interface FakeContext extends HandlerContext {
  /** Every number passed to `progress`, in order. */
  readonly progressed: readonly number[];
  /** Every value that a mesh would show as `progressData`. An invalid value adds a warning to `lines`. */
  readonly progressData: readonly unknown[];
  /** Every chunk passed to `stream`, as a reader would get it. */
  readonly streamed: readonly unknown[];
  /** The milliseconds of the latest `limits.block`, by the name of the limit. */
  readonly blocked: Readonly<Record<string, number>>;
  readonly lines: readonly FakeLine[];
  /** Submitted child tasks, in order, with the ids `child-1`, `child-2` and so on. */
  readonly submitted: readonly SubmittedChild[];
  /** Stored step results, by name. Running the handler again with this context replays them. */
  readonly steps: Readonly<Record<string, unknown>>;
  /** Milliseconds of each sleep, by name. Sleeps take no time. */
  readonly sleeps: Readonly<Record<string, number>>;
  /** Aborts the handler's signal. Default reason: "cancelled". */
  readonly abort: (reason?: AbortReason) => void;
}

export interface FakeLine {
  readonly level: LogLevel;
  readonly message: string;
  readonly fields: Readonly<Record<string, unknown>>;
}

export interface SubmittedChild {
  readonly type: string;
  /** The data as the child's handler would receive it. */
  readonly data: unknown;
  readonly options: ChildOptions;
}

const FAKE_TASK: Omit<HandledTask, "data" | "attempt"> = {
  id: "test",
  type: "test",
  queue: "default",
  priority: 5,
  metadata: {},
};

const runsByContext = new WeakMap<HandlerContext, StrictRuns>();

export function fakeContext({
  attempt = 1,
  fence = 1,
  maxAttempts = 3,
  results = [],
  steps: given = {},
  events = {},
  children = [],
  descendants = [],
}: FakeContextOptions = {}): FakeContext {
  const controller = new AbortController();
  const recorder = new Recorder(given);
  const task = new MemoryTask(randomUUID(), controller.signal, {
    ...{ events, children, descendants },
    dependencies: results.map(({ id, status, result }) => ({ id, status, result })),
    onFact: (entry) => recorder.onFact(entry),
    onChild: ({ type, dataJson, optionsJson, key }) => {
      const options = JSON.parse(optionsJson, reviveRunAt) as ChildOptions;
      const data: unknown = JSON.parse(dataJson);
      recorder.submitted.push({
        type,
        data,
        options: key === undefined ? options : { ...options, key },
      });
    },
  });
  const runs = new StrictRuns(task, {
    attempt,
    defaults: { maxAttempts },
    aroundStep: (name, run) => (Object.hasOwn(given, name) ? Promise.resolve(given[name]) : run()),
    onRun: (isFirst) => recorder.onRun(isFirst),
  });
  const logAt =
    (level: LogLevel) =>
    (message: string, fields: Readonly<Record<string, unknown>> = {}): void => {
      if (recorder.isNew(level)) recorder.lines.push({ level, message, fields });
    };
  const blocked: Record<string, number> = {};
  const characters = new SplitCharacters();
  const { progressed, progressData, lines, submitted, steps, sleeps } = recorder;
  const context: FakeContext & Declarable = {
    ...{ attempt, maxAttempts, fence, progressed, progressData, lines, submitted, steps, sleeps },
    ...durableCalls(() => runs.current),
    get isLastAttempt() {
      return currentScope()?.step?.isLast ?? attempt >= maxAttempts;
    },
    isSuspended: false,
    signal: controller.signal,
    progress: (value) => {
      if (!recorder.isNew("progress")) return;
      const progress = progressOf(value);
      if (progress.kind === "invalid")
        lines.push({ level: "warn", message: progress.warning, fields: {} });
      else if (progress.data !== undefined) progressData.push(JSON.parse(progress.data));
      if (typeof value === "number") progressed.push(value);
    },
    blocked,
    limits: {
      block: (name, delay) =>
        guarded(() => {
          blocked[name] = validateBlock(name, delay).forMs;
          return read(runs.current, () => Promise.resolve());
        }),
    },
    streamed: recorder.streamed,
    stream: (chunk) => {
      const json = chunkOf(chunk);
      if (recorder.isNew("stream")) recorder.streamed.push(JSON.parse(characters.join(json)));
    },
    log: { debug: logAt("debug"), info: logAt("info"), warn: logAt("warn"), error: logAt("error") },
    retryAfter: (delay, message) => {
      throw new RetryAfterError(delay, message);
    },
    results: () => read(runs.current, () => Promise.resolve(results)),
    iterateResults: () => related(runs.current, "dependencies", results.length),
    abort: (reason = "cancelled") => controller.abort(new AttemptAborted(reason)),
    [DECLARE]: (defaults) => runs.current.declare(defaults),
  };
  runsByContext.set(context, runs);
  return context;
}

/** Collects what a handler has done. */
class Recorder {
  readonly progressed: number[] = [];
  readonly progressData: unknown[] = [];
  readonly streamed: unknown[] = [];
  readonly lines: FakeLine[] = [];
  readonly submitted: SubmittedChild[] = [];
  readonly steps: Record<string, unknown>;
  readonly sleeps: Record<string, number> = {};
  /** By scope and kind, the outputs of the attempt and of its current run. */
  readonly #counts = new Map<string, { attempt: number; run: number }>();

  constructor(steps: Readonly<Record<string, unknown>>) {
    this.steps = { ...steps };
  }

  onRun(isFirst: boolean): void {
    if (isFirst) this.#counts.clear();
    for (const counts of this.#counts.values()) counts.run = 0;
  }

  onFact({ fact, value, atMs }: Entry): void {
    const { type, kind, name, delayMs, wakeAtMs = 0 } = fact;
    if (type === FactType.COMPLETED && kind === CallKind.STEP)
      this.steps[name] = parseResult(value);
    if (type === FactType.STARTED && kind === CallKind.SLEEP)
      this.sleeps[name] = delayMs ?? Math.max(0, wakeAtMs - atMs);
  }

  /** Counts an output. Returns false if it only repeats that of an earlier run. */
  isNew(kind: string): boolean {
    const scope = currentScope();
    if (scope === undefined || scope.step !== undefined) return true;
    const key = `${kind} ${scope.prefix}`;
    const counts = this.#counts.get(key) ?? { attempt: 0, run: 0 };
    this.#counts.set(key, counts);
    if ((counts.run += 1) <= counts.attempt) return false;
    counts.attempt = counts.run;
    return true;
  }
}

function reviveRunAt(key: string, value: unknown): unknown {
  return key === "runAt" && typeof value === "string" ? new Date(value) : value;
}

/**
 * Runs one attempt of a handler and returns its result. As in a mesh, the data and result pass through JSON. The
 * handler is replayed after each step and wait, so its code outside steps runs many times.
 *
 * @throws whatever the handler throws; TaskStoppedError if it breaks a rule of workflows; TypeError for data or a
 *   result that the mesh would reject; an error named TaskSnoozed, with `snoozeMs`, if the handler snoozes
 */
export async function runHandler<Data, Returned>(
  handler: Handler<Data, Returned>,
  data: Data,
  context: HandlerContext = fakeContext(),
): Promise<AsJson<Returned>> {
  const task = { ...FAKE_TASK, attempt: context.attempt, createdAt: new Date() };
  const run = (): unknown => handler({ ...task, data: jsonRoundTrip(data) as Data }, context);
  const result = storedResultOf(await (runsByContext.get(context)?.attempt(run) ?? run()));
  if (result instanceof Error) throw result;
  return result as AsJson<Returned>;
}

/**
 * Calls a batch handler once, with a task for each item of `data`, and returns each task's result or error.
 *
 * @param contexts by position, they record what each task reports, and can abort it
 * @throws whatever fails the whole batch; an error named TaskSnoozed, with `snoozeMs`, if the handler snoozes
 */
export async function runBatch<Data, Returned>(
  handler: BatchHandler<Data, Returned>,
  data: readonly Data[],
  contexts: readonly HandlerContext[] = [],
): Promise<(AsJson<Returned> | Error)[]> {
  const members = data.map((item, index) => {
    const context = contexts[index] ?? fakeContext();
    const own = { id: `test-${index + 1}`, attempt: context.attempt, createdAt: new Date() };
    return { task: { ...FAKE_TASK, ...own, data: jsonRoundTrip(item) }, context };
  });
  const outcomes = await callBatch(handler as BatchHandler, members);
  return outcomes.map((one) => {
    if (one.status === "fulfilled") return storedResultOf(one.value) as AsJson<Returned>;
    return one.reason instanceof Error ? one.reason : new Error(describeThrown(one.reason));
  });
}

/** The result as a client would read it, or the error for one that the mesh would reject. */
function storedResultOf(returned: unknown): unknown {
  const result = resultOf(returned);
  return result.kind === "result"
    ? JSON.parse(result.json)
    : new TypeError(result.failure.error?.message);
}

function jsonRoundTrip(value: unknown): unknown {
  return JSON.parse(stringifyField("data", value) ?? "null");
}
