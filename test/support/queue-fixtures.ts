// Fixtures for queue and mesh tests: tasks, workers, reports, and a log whose commits the test controls.
import { expect } from "vitest";
import type { Command, CommandBatch, OperateCommand } from "../../src/gen/mesh/v1/command.js";
import {
  type Backoff,
  BackoffType,
  OnDependencyFailure,
  TaskDefinition,
} from "../../src/gen/mesh/v1/task.js";
import type { Operation } from "../../src/gen/mesh/v1/operation.js";
import type { SubmitTaskRequest } from "../../src/gen/mesh/v1/task_service.js";
import type { TaskReport, WorkerHello } from "../../src/gen/mesh/v1/worker_service.js";
import type { RunningTask } from "../../src/contract/worker-protocol.js";
import type { CommandLog, LogProposal } from "../../src/queue/leader/scheduler/entry-proposer.js";
import type { PendingTask } from "../../src/queue/task/pending-task.js";
import { taskSequence } from "../../src/queue/state/committed-entry.js";
import { decodeBatch } from "../../src/queue/state/entry-codec.js";

/** The default current time in tests. */
export const NOW_MS = 1_750_000_000_000;

export const BACKOFF: Backoff = {
  type: BackoffType.EXPONENTIAL,
  delayMs: 1_000,
  maxMs: 60_000,
  jitter: 0.25,
};

export function taskDefinition(
  id: string,
  overrides: Partial<TaskDefinition> = {},
): TaskDefinition {
  return {
    ...TaskDefinition.decode(new Uint8Array()),
    id,
    type: "process",
    data: '"hello"',
    queue: "default",
    priority: 5,
    maxAttempts: 3,
    backoff: BACKOFF,
    createdAtMs: NOW_MS,
    runAtMs: NOW_MS,
    ...overrides,
  };
}

export function submission(overrides: Partial<SubmitTaskRequest> = {}): SubmitTaskRequest {
  return {
    id: "",
    type: "process",
    data: '"hello"',
    queue: "",
    priority: undefined,
    maxAttempts: undefined,
    backoff: undefined,
    timeoutMs: undefined,
    requires: [],
    idempotencyKey: "",
    delayMs: undefined,
    runAtMs: undefined,
    traceparent: "",
    deadlineMs: undefined,
    uniqueKey: "",
    after: [],
    onDependencyFailure: OnDependencyFailure.UNSPECIFIED,
    parent: "",
    metadata: {},
    ...overrides,
  };
}

/** A pending task that the entry at `index` submitted at `position`. */
export function pendingTask(
  id: string,
  index: number,
  overrides: Partial<PendingTask> & { readonly position?: number } = {},
): PendingTask {
  const { position = 0, ...rest } = overrides;
  return {
    id,
    type: "process",
    queue: "default",
    priority: 5,
    sequence: taskSequence(index, position),
    attempts: 0,
    maxAttempts: 3,
    backoff: BACKOFF,
    timeoutMs: 0,
    requires: [],
    losses: 0,
    lapses: 0,
    runAtMs: NOW_MS,
    deadlineAtMs: 0,
    ...rest,
  };
}

export function workerHello(nodeId: string, overrides: Partial<WorkerHello> = {}): WorkerHello {
  return {
    nodeId,
    concurrency: 4,
    labels: [],
    types: ["process"],
    address: `${nodeId}:50051`,
    host: "host",
    pid: 1,
    version: "0.0.0",
    draining: false,
    meshId: "mesh",
    startedAtMs: 1,
    stalls: 0,
    longestStallMs: 0,
    heldTypes: [],
    handlerTrouble: "",
    certificateTrouble: "",
    blockingTypes: [],
    speaks: 1,
    attachedBy: "",
    attachment: 0,
    queues: [],
    ...overrides,
  };
}

export function runningTask(
  taskId: string,
  fence: number,
  overrides: Partial<RunningTask["assignment"]> & { readonly nodeId?: string } = {},
): RunningTask {
  const { nodeId = "n1", ...assignment } = overrides;
  return {
    nodeId,
    fence,
    assignedAtMs: NOW_MS,
    assignment: {
      taskId,
      type: "process",
      queue: "default",
      priority: 5,
      sequence: taskSequence(1, 0),
      attempt: 1,
      maxAttempts: 3,
      backoff: BACKOFF,
      timeoutMs: 0,
      requires: [],
      losses: 0,
      lapses: 0,
      runAtMs: NOW_MS,
      deadlineAtMs: 0,
      ...assignment,
    },
  };
}

export function taskReport(
  taskId: string,
  fence: number,
  outcome: TaskReport["outcome"] = { $case: "result", value: '"done"' },
): TaskReport {
  return { taskId, fence, startedAtMs: NOW_MS, finishedAtMs: NOW_MS + 5, outcome };
}

interface PendingProposal {
  readonly index: number;
  readonly batch: CommandBatch;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

/** A log that accepts proposals in order. The test decides whether each is committed, lost or rejected. */
export class ManualLog implements CommandLog {
  readonly proposed: PendingProposal[] = [];
  /** If set, proposals are rejected with this reason. */
  rejection: string | undefined;
  isWritable = true;
  #next: number;

  constructor(firstIndex = 1) {
    this.#next = firstIndex;
  }

  nextIndex(): number {
    return this.#next;
  }

  writable(): boolean {
    return this.isWritable;
  }

  propose(data: Uint8Array, original: CommandBatch): LogProposal {
    const batch = decodeBatch(data);
    // The leader applies the original batch and followers the decoded one, so the two must be equal.
    expect(original).toEqual(batch);
    if (this.rejection !== undefined) return { kind: "refused", reason: this.rejection };
    const index = this.#next;
    this.#next += 1;
    const committed = new Promise<void>((resolve, reject) => {
      this.proposed.push({ index, batch, resolve, reject });
    });
    return { kind: "accepted", index, committed };
  }

  /** Removes and returns the oldest pending proposal. */
  take(): PendingProposal | undefined {
    return this.proposed.shift();
  }

  /** Fails every pending proposal, as a loss of leadership does. */
  failAll(): void {
    for (const { reject } of this.proposed.splice(0)) reject(new Error("leadership was lost"));
  }
}

/** Builds an operation. Two calls with the same id describe the same operation. */
export function operation(id: string, expiresAtMs = NOW_MS + 60_000): Operation {
  return { id, expiresAtMs, fingerprint: "" };
}

/** A client's call that cancels a task. */
export function cancellation(taskId: string, id = `cancel ${taskId}`): OperateCommand {
  const command: Command = { kind: { $case: "cancel", value: { taskIds: [taskId] } } };
  return { operation: operation(id), command, note: Buffer.alloc(0) };
}

/** Yields to the event loop a few times, so that pending callbacks run. */
export async function turns(count = 4): Promise<void> {
  for (let turn = 0; turn < count; turn += 1) {
    await new Promise<void>((resolve) => setImmediate(resolve));
  }
}

/** Returns a promise's state after a few event loop turns. */
export async function stateOf(promise: Promise<unknown>): Promise<"open" | "kept" | "broken"> {
  let state: "open" | "kept" | "broken" = "open";
  promise.then(
    () => (state = "kept"),
    () => (state = "broken"),
  );
  await turns();
  return state;
}
