// The entry point of a pool thread. It runs one attempt at a time, with the same handlers as the node.
import { AsyncLocalStorage } from "node:async_hooks";
import type { HandlerSpans } from "../../platform/tracing/handler-spans.js";
import type { TaskAssignment } from "../attempts/attempt.js";
import { BUILTIN_TYPES } from "../attempts/builtin-handlers.js";
import type { TaskType } from "../attempts/handler.js";
import { type AttemptResult, describeThrown } from "../attempts/outcome.js";
import { keepBuiltins } from "../attempts/own-builtins.js";
import { loadUserTypes } from "../attempts/user-module.js";
import { AttemptRunner, type RunOptions } from "../host/attempt-runner.js";
import { interceptOwnSignals, loadHandlerSpans, raiseNiceness } from "../host/host-setup.js";
import { takeThreadChannel } from "../host/thread-channel.js";
import type { AttemptCommand, FromHost, TypeThreadSetting } from "../protocol/messages.js";

const NICENESS = 10;

// Before the user's module is loaded.
raiseNiceness(NICENESS);
keepBuiltins();
interceptOwnSignals((pid) => {
  throw new Error(
    `process.kill(${pid}) would signal the node: return or throw from the handler instead`,
  );
});

const { channel, setting } = takeThreadChannel();
const { userModule, tracing } = setting as TypeThreadSetting;
/** Not batched: a handler here may never yield. */
const send = (message: FromHost): void => channel.send([message]);
const runner = new AttemptRunner({
  outbox: { add: send, flush: () => undefined },
  createMap: () => new Map(),
  readNow: () => channel.readNow(),
});
let types: Promise<ReadonlyMap<string, TaskType>> | undefined;
let spans: Promise<HandlerSpans> | undefined;

/** The attempt whose code is executing. Its callbacks may terminate the thread during a later attempt. */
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
    runner.take(command);
    if (command.kind !== "assign") continue;
    // The pool needs this for every attempt, to tell whether a handler can have caused an exit.
    send({ kind: "started", number: command.number });
    runner.start(command, (run) => execute(command.assignment, run));
  }
});

/** Rejects if the user's module does not load. */
async function execute(
  assignment: TaskAssignment,
  run: (options: RunOptions) => Promise<AttemptResult>,
): Promise<AttemptResult> {
  types ??= loadTypes();
  const taskType = (await types).get(assignment.type);
  if (taskType === undefined) {
    throw new Error(
      `no handler for ${assignment.type}: the module loaded differently in this thread than in the node`,
    );
  }
  const isTraced = tracing !== undefined && assignment.traceparent !== "";
  const traced = isTraced ? await (spans ??= loadHandlerSpans(tracing)) : undefined;
  running = assignment;
  const options = { ...taskType, around: traced?.around };
  const result = await author.run(running, () => run(options));
  running = undefined;
  // The next attempt may block this thread, or the pool may terminate it.
  traced?.flush();
  return result;
}

async function loadTypes(): Promise<ReadonlyMap<string, TaskType>> {
  const own = userModule === undefined ? [] : await loadUserTypes(userModule);
  return new Map([...BUILTIN_TYPES, ...own]);
}
