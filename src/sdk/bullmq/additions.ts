// BullMQ's three calls that add jobs: their place in the order of calls, and the form of their results.
import type { IQueueBackend } from "bullmq";
import { ITEM_CREDIT_BYTES } from "../../contract/input/request-limits.js";
import { connectionClosed, unsupported } from "./errors.js";
import type { MeshQueue } from "./mesh-queue.js";
import { openingOf } from "./opening.js";
import { addJobs, type NewJob, type OnJobAdded, outsideParentsOf } from "./producer.js";
import type { QueueCalls } from "./queue-calls.js";
import { findListedJob } from "./unlisted-tasks.js";
import { restoredVersion } from "./version5/layer.js";

export type Entry = Omit<NewJob, "queue">;
export type FlowEntry = Parameters<IQueueBackend["addFlow"]>[0][number];

export class Additions {
  readonly #queue: MeshQueue;
  readonly #calls: QueueCalls;

  constructor(queue: MeshQueue, calls: QueueCalls) {
    this.#queue = queue;
    this.#calls = calls;
  }

  async addJob(entry: Entry): Promise<string> {
    rejectIgnoredRepeat(entry);
    const [id = ""] = await this.#add([{ queue: this.#queue, ...entry }]);
    if (id instanceof Error) throw id;
    return id;
  }

  /** As on Redis, a job that was not added has its error code as its ID. */
  async addBulk(entries: readonly Entry[], onJobAdded?: OnJobAdded): Promise<string[]> {
    const ids = await this.#add(
      entries.map((entry) => ({ queue: this.#queue, ...entry })),
      false,
      onJobAdded,
    );
    return ids.map((id) => (id instanceof Error ? codeOf(id) : id) as string);
  }

  async addFlow(entries: readonly FlowEntry[]): Promise<[null, string | number][]> {
    const jobs = entries.map(({ jobData: job, prefix, queueName, ...node }) => ({
      job,
      queue: this.#queue.sibling(queueName, prefix),
      ...node,
    }));
    return (await this.#add(jobs, true)).map((id) => [null, id instanceof Error ? codeOf(id) : id]);
  }

  #add(
    jobs: readonly NewJob[],
    isFlow = false,
    onJobAdded?: OnJobAdded,
  ): Promise<(string | Error)[]> {
    if (this.#calls.isClosed) return Promise.reject(connectionClosed());
    const [first] = jobs;
    // A child needs a listed parent.
    const preparations: unknown[] = outsideParentsOf(jobs).map(async ([queue, id]) => {
      await openingOf(queue, this.#calls.redis).open("read");
      return findListedJob(queue, id);
    });
    for (const { queue } of isFlow ? jobs : []) {
      const opening = openingOf(queue, this.#calls.redis).open("write");
      if (opening !== undefined) preparations.push(opening);
    }
    const isAlone =
      jobs.length === 1 &&
      first?.job.parent === undefined &&
      first?.job.opts.deduplication === undefined;
    const bytes = jobs.reduce(
      (sum, { job }) => sum + ITEM_CREDIT_BYTES + ((job.data as string | undefined)?.length ?? 0),
      0,
    );
    const call = { mode: "send", jobId: (isAlone && first?.jobId) || undefined, bytes } as const;
    let added: Promise<(string | Error)[]>;
    // Jobs that wait for memory must not hold up later calls, which may be those that free it.
    const add = (queue: MeshQueue): Promise<void> =>
      new Promise<void>((resolve) => {
        const letOthersPass = (): void => resolve();
        added = addJobs(isFlow && first ? first.queue : queue, jobs, {
          isFlow,
          onPause: letOthersPass,
          onJobAdded,
        });
        added.then(letOthersPass, letOthersPass);
      });
    const ready = preparations.length > 0 ? Promise.all(preparations) : undefined;
    return this.#calls.run(call, add, ready).then(() => added);
  }
}

function codeOf(error: Error): number {
  return (error as Error & { code: number }).code;
}

/** BullMQ 6 would run such a job only once. */
function rejectIgnoredRepeat({ job }: Entry): void {
  const { repeat } = job.opts;
  // Options with a count were copied from a scheduler's job, in order to run that job again.
  if (!repeat || repeat.count !== undefined) return;
  // The option is one of the queue's defaults, which BullMQ 5 ignores too.
  if (restoredVersion() === 5) return;
  throw unsupported(
    "the option repeat, which BullMQ 6 has removed",
    'use upsertJobScheduler, import "taskmesh/bullmq/compat", or set TASKMESH_BULLMQ_COMPAT=5 for the preload',
  );
}
