// Builds an executor with inline handlers, and collects its reports.
import type { TaskReport } from "../../../src/gen/mesh/v1/worker_service.js";
import type { MeshAccess } from "../../../src/worker/agent/handler-calls.js";
import type { TaskAssignment } from "../../../src/worker/attempts/executor/attempt.js";
import { Executor, type ExecutorOptions } from "../../../src/worker/attempts/executor/executor.js";
import type { TaskHandler, TaskLog } from "../../../src/worker/attempts/handler.js";
import {
  createHandlerRegistry,
  type HandlerRegistry,
} from "../../../src/worker/attempts/executor/handler-registry.js";
import { ThreadPool, type ThreadPoolOptions } from "../../../src/worker/threads/thread-pool.js";

const noop = (): void => undefined;
export const silentLog: TaskLog = { debug: noop, info: noop, warn: noop, error: noop };

const notCalled = (): never => {
  throw new Error("unexpected call");
};

export const NO_ACCESS: MeshAccess = {
  submit: notCalled,
  recordSteps: notCalled,
  syncWorkflow: notCalled,
  listKnownChildren: notCalled,
  listResults: notCalled,
  blockLimit: notCalled,
  appendChunks: notCalled,
};

/** Registers types that run in the node's own thread. */
export function registryOf(handlers: Readonly<Record<string, TaskHandler>>): HandlerRegistry {
  return createHandlerRegistry(
    new Map(Object.entries(handlers).map(([type, handler]) => [type, { place: "node", handler }])),
  );
}

/** Registers the types of a user's module, in a thread or the host as each requests. */
export function registryOfUser(
  types: Iterable<readonly [string, { readonly thread: boolean }]>,
): HandlerRegistry {
  return createHandlerRegistry(
    new Map([...types].map(([type, { thread }]) => [type, { place: thread ? "thread" : "host" }])),
  );
}

/** Creates a pool that starts threads on demand. */
export function threadPool(options: Partial<ThreadPoolOptions> = {}): ThreadPool {
  return new ThreadPool({
    maxThreads: 2,
    abortGraceMs: 60_000,
    heapMb: 256,
    userModule: undefined,
    ...options,
  });
}

export interface Harness {
  readonly executor: Executor;
  readonly reports: TaskReport[];
}

export function harnessWith(
  handlers: Readonly<Record<string, TaskHandler>>,
  options: Partial<ExecutorOptions> = {},
): Harness {
  const reports: TaskReport[] = [];
  const executor = new Executor({
    slots: 2,
    handlers: registryOf(handlers),
    places: { thread: threadPool() },
    report: (report) => reports.push(report),
    ...options,
  });
  return { executor, reports };
}

export function assignmentOf(
  type: string,
  overrides: Partial<TaskAssignment> = {},
): TaskAssignment {
  return {
    taskId: "t1",
    fence: 7,
    type,
    dataJson: "null",
    attempt: 1,
    maxAttempts: 3,
    timeoutMs: 0,
    queue: "default",
    priority: 5,
    traceparent: "",
    after: [],
    metadata: {},
    ...overrides,
  };
}

/** Yields to the event loop a few times, so that pending callbacks run. */
export async function turns(count = 3): Promise<void> {
  for (let turn = 0; turn < count; turn += 1) {
    await new Promise<void>((resolve) => setImmediate(resolve));
  }
}
