// Submits load to a mesh and checks that every acknowledged task completes.
import { setTimeout as sleep } from "node:timers/promises";
import { expect } from "vitest";
import type { BatchView, MeshHttp } from "./mesh-http.js";
import { waitFor } from "./wait-for.js";

const CONCURRENT_BATCHES = 4;
const POLL_MS = 200;
const BATCH_TIMEOUT_MS = 45_000;

export interface LoadOptions {
  readonly count: number;
  readonly queue: string;
  readonly type: string;
  readonly batchItems?: number;
  /** The data of each task. Default: the task's number. */
  readonly data?: unknown;
  /** Called after each batch with the number of tasks acknowledged so far. */
  readonly onProgress?: (acknowledged: number) => void;
}

/**
 * Submits `count` tasks in batches, exactly once. Every task has an idempotency key, and unacknowledged batches
 * are resent.
 * @returns the task ids, in submission order
 */
export async function submitLoad(http: MeshHttp, options: LoadOptions): Promise<string[]> {
  const { count, batchItems = 500 } = options;
  const ids: string[] = new Array<string>(count).fill("");
  let next = 0;
  let acknowledged = 0;
  const submitter = async (): Promise<void> => {
    while (next < count) {
      const from = next;
      next = Math.min(next + batchItems, count);
      const batch = await submitBatch(http, options, from, next);
      batch.forEach((id, index) => (ids[from + index] = id));
      acknowledged += batch.length;
      options.onProgress?.(acknowledged);
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_BATCHES }, submitter));
  return ids;
}

async function submitBatch(
  http: MeshHttp,
  { queue, type, data }: LoadOptions,
  from: number,
  to: number,
): Promise<string[]> {
  const items = Array.from({ length: to - from }, (_, index) => ({
    type,
    queue,
    data: data ?? from + index,
    idempotencyKey: `${queue}-${from + index}`,
  }));
  const probe = async (): Promise<string[] | false> => {
    const { status, body } = await http.call<BatchView>("POST", "/tasks/batch", items);
    if (status !== 200) throw new Error(`status ${status}: ${JSON.stringify(body)}`);
    const ids = body.results.flatMap(({ task }) => (task === undefined ? [] : [task.id]));
    if (ids.length < items.length) {
      throw new Error(JSON.stringify(body.results.find(({ error }) => error !== undefined)));
    }
    return ids;
  };
  return waitFor(`tasks ${from} to ${to} of ${queue} are acknowledged`, probe, BATCH_TIMEOUT_MS);
}

/** Waits until every acknowledged task is completed, and checks that each completed exactly once. */
export async function expectCompletedOnce(
  http: MeshHttp,
  queue: string,
  acknowledged: readonly string[],
): Promise<void> {
  // The timeout applies to a stall. How long the whole backlog takes depends on the machine.
  for (let fewest = Infinity; fewest > 0;) {
    await waitFor(
      `another task of ${queue} finishes`,
      async () => {
        const { pending, running, scheduled } = await http.counts();
        if (pending + running + scheduled >= fewest)
          throw new Error(`${pending} pending, ${running} running`);
        fewest = pending + running + scheduled;
        return true;
      },
      60_000,
    );
    if (fewest > 0) await sleep(POLL_MS);
  }
  const completed = await waitFor(
    `${acknowledged.length} tasks of ${queue} are completed`,
    async () => {
      // A Redis that is being rebuilt can have no unfinished tasks for a moment.
      const { pending, running, scheduled } = await http.counts();
      if (pending + running + scheduled > 0) throw new Error(`${pending} pending, ${running} run`);
      const tasks = await http.tasksOf(queue, "completed");
      if (tasks.length < acknowledged.length) throw new Error(`${tasks.length} are completed`);
      return tasks;
    },
    60_000,
  );
  const ids = new Set(completed.map(({ id }) => id));
  expect(completed).toHaveLength(acknowledged.length);
  expect(acknowledged.filter((id) => !ids.has(id))).toEqual([]);
  const notCompletedOnce = completed.filter(
    ({ history }) => history.filter(({ outcome }) => outcome === "completed").length !== 1,
  );
  expect(notCompletedOnce).toEqual([]);
}
