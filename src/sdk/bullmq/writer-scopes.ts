// Finds the job that a write belongs to, so that a full Redis admits it.
import { MEMORY_RETRY_MS, REDIS_FULL } from "../../contract/worker-protocol.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import { type WriterScope, writerTracker } from "../../rpc/calls/writer-tracker.js";
import { oncePerEpisode } from "../../rpc/calls/writer-scope.js";
import { startTimer } from "../../worker/attempts/real-time.js";
import type { HeldJob } from "./held-job.js";
import { type SandboxedJob, sandboxedJob } from "./sandbox.js";

type WaitForMemory = WriterScope["waitForMemory"];

function reportedWait(onError: (error: Error) => void): WaitForMemory {
  const report = oncePerEpisode(() =>
    onError(new Error("Redis is full, so jobs wait for memory: raise maxmemory, or remove jobs")),
  );
  return () => {
    report();
    return new Promise<void>((resolve) => startTimer(MEMORY_RETRY_MS, resolve));
  };
}

function writerOf({ taskId, fence }: Writer): Writer {
  return { taskId, fence };
}

/** The scope of one attempt, which waits as its worker does. */
export function attemptScope(assignment: Writer, worker: WriterScope): WriterScope {
  return { writer: writerOf(assignment), waitForMemory: () => worker.waitForMemory() };
}

function runningWriterOf(held: HeldJob): Writer | undefined {
  return held.isHeld() && !held.isEnding ? writerOf(held.attempt.assignment) : undefined;
}

class JobScope implements WriterScope {
  constructor(
    readonly held: HeldJob,
    readonly waitForMemory: WaitForMemory,
  ) {}

  get writer(): Writer | undefined {
    return runningWriterOf(this.held);
  }
}

/** Returns the job to its queue without using an attempt. The error makes its worker emit "error" instead of "failed". */
export async function postpone(held: HeldJob): Promise<Error> {
  held.consumer.forget(held);
  await held.attempt.handBack(REDIS_FULL, false);
  return new Error(`Redis is full, so job ${held.job.id} will start later`);
}

/** BullMQ starts no other job while it prepares one, so that job returns to its queue instead of waiting. */
export function startingJobScope(held: HeldJob): WriterScope {
  return {
    writer: writerOf(held.attempt.assignment),
    waitForMemory: async () => {
      throw await postpone(held);
    },
  };
}

/**
 * BullMQ does not let its backend wrap a processor. All that follows from a worker's fetch therefore shares one scope,
 * which names the worker's oldest job.
 */
export class WorkerScope implements WriterScope {
  readonly waitForMemory: WaitForMemory;
  /** Each job has the function that unregisters its attempt. */
  readonly #jobs = new Map<HeldJob, () => void>();

  constructor(onError: (error: Error) => void) {
    this.waitForMemory = reportedWait(onError);
  }

  get writer(): Writer | undefined {
    for (const held of this.#jobs.keys()) {
      const writer = runningWriterOf(held);
      if (writer !== undefined) return writer;
    }
    return undefined;
  }

  add(held: HeldJob): void {
    const scope = new JobScope(held, this.waitForMemory);
    this.#jobs.set(held, writerTracker.add(scope, held.attempt.assignment.type));
  }

  delete(held: HeldJob): void {
    this.#jobs.get(held)?.();
    this.#jobs.delete(held);
  }
}

type FindAttempt = (job: SandboxedJob) => Promise<Writer | undefined>;

/** A sandbox has no worker that could emit an error. */
const waitInSandbox = reportedWait((error) => process.emitWarning(error.message));

/** A sandbox receives only the ID of its job, and looks up the attempt once it is needed. */
class SandboxScope implements WriterScope {
  writer: Writer | undefined;
  readonly waitForMemory = waitInSandbox;
  #lookup: ReturnType<FindAttempt> | undefined;

  constructor(
    readonly job: SandboxedJob,
    public findAttempt: FindAttempt,
  ) {}

  async onRejected(): Promise<void> {
    // The sandbox's token need not cover the job's own queue.
    this.writer ??= await (this.#lookup ??= this.findAttempt(this.job).catch(() => undefined));
    this.#lookup = undefined;
  }
}

let sandboxScope: SandboxScope | undefined;

/** The scope of the calling code. Undefined for a producer. */
export function currentScope(findAttempt: FindAttempt): WriterScope | undefined {
  const job = sandboxedJob();
  if (job === undefined) return writerTracker.scopeOfWrite();
  if (sandboxScope?.job !== job) sandboxScope = new SandboxScope(job, findAttempt);
  // The connection of an earlier write may have been closed.
  sandboxScope.findAttempt = findAttempt;
  return sandboxScope;
}
