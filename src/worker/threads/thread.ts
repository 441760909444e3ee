// What runs in a thread: one attempt at a time, with the same handlers as the node has.
import { AsyncLocalStorage } from "node:async_hooks";
import { getPriority, setPriority } from "node:os";
import type { HandlerSpans } from "../../platform/tracing/handler-spans.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import type { TaskAssignment } from "../attempts/attempt.js";
import { BUILTIN_TYPES } from "../attempts/builtin-handlers.js";
import type { TaskType } from "../attempts/handler.js";
import { type AttemptResult, describeThrown, failureOf } from "../attempts/outcome.js";
import { keepBuiltins, own } from "../attempts/own-builtins.js";
import { refuseOwnSignals } from "../attempts/own-process.js";
import { loadUserTypes } from "../attempts/user-module.js";
import type { StopOrder } from "../attempts/stop-order.js";
import { AttemptRunner } from "../host/attempt-runner.js";
import { takeThreadChannel } from "../host/thread-channel.js";
import type { Assign, AttemptCommand, FromHost, TypeThreadSetting } from "../protocol/messages.js";

/** How much nicer a thread is than the node's own, which holds leases and votes. */
const NICER = 10;
const NICEST = 19;

// Linux alone keeps a priority for each thread; elsewhere this would slow the whole node down.
if (process.platform === "linux") setPriority(Math.min(NICEST, getPriority() + NICER));

// Before a user's module is loaded.
keepBuiltins();
refuseOwnSignals();

const { channel, setting } = takeThreadChannel();
const { userModule, tracing } = setting as TypeThreadSetting;
/** Not batched: a handler here may never yield. */
const send = (message: FromHost): void => channel.send([message]);
const runner = new AttemptRunner({ send, nowMs: own.nowMs, readNow: () => channel.readNow() });
let types: Promise<ReadonlyMap<string, TaskType>> | undefined;
let spans: Promise<HandlerSpans> | undefined;

/** Whose code runs: what an attempt sets going may outlive it, and end the thread under the next one. */
const author = new AsyncLocalStorage<TaskAssignment>();
let running: TaskAssignment | undefined;
process.on("uncaughtExceptionMonitor", (error: unknown) => blameLeftover(describeThrown(error)));
process.on("exit", (code) => blameLeftover(`it called process.exit(${code})`));

function blameLeftover(cause: string): void {
  const by = author.getStore();
  if (by === undefined || by === running) return;
  // A continued run still executes in the context of the attempt that started it.
  if (by.taskId === running?.taskId && by.attempt === running.attempt) return;
  const how = `${by.type} (task ${by.taskId}) terminated the thread after its attempt finished: ${cause}`;
  send({ kind: "fallen", number: 0, how, error: undefined, taskId: by.taskId });
}

channel.onBatch((batch) => {
  for (const command of batch as readonly AttemptCommand[]) {
    if (command.kind === "assign") void report(command);
    else runner.take(command);
  }
});

async function report(assign: Assign): Promise<void> {
  const { number } = assign;
  send({ kind: "started", number });
  try {
    send({ kind: "report", number, result: await run(assign, runner.open(number)) });
  } catch (error) {
    send({ kind: "report", number, result: { kind: "failure", failure: failureOf(error) } });
  }
  runner.running.delete(number);
}

/** Rejects if the user's module does not load. */
async function run(assign: Assign, order: StopOrder): Promise<AttemptResult> {
  const { assignment } = assign;
  types ??= loadTypes();
  const taskType = (await types).get(assignment.type);
  if (taskType === undefined) {
    throw new Error(
      `no handler for ${assignment.type}: the module loaded differently in this thread than in the node`,
    );
  }
  // Loads OpenTelemetry, for the first task that is traced.
  const isTraced = tracing !== undefined && assignment.traceparent !== "";
  const traced = isTraced ? await (spans ??= loadHandlerSpans(tracing)) : undefined;
  running = assignment;
  const options = { ...taskType, around: traced?.around };
  const result = await author.run(running, () => runner.run(assign, order, options));
  running = undefined;
  // The next one may keep this thread busy for long, or the pool may end it.
  traced?.flush();
  return result;
}

async function loadHandlerSpans(subject: TracingSubject): Promise<HandlerSpans> {
  const { openHandlerSpans } = await import("../../platform/tracing/handler-spans.js");
  return openHandlerSpans(subject);
}

async function loadTypes(): Promise<ReadonlyMap<string, TaskType>> {
  const own = userModule === undefined ? [] : await loadUserTypes(userModule);
  return new Map([...BUILTIN_TYPES, ...own]);
}
