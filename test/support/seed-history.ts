// Writes past statistics to a mesh's history. It creates no tasks, and is safe while the mesh runs.
import { Redis } from "ioredis";
import { keyPrefix } from "../../src/platform/redis/endpoint.js";
import { Frame, SERIES } from "../../src/queue/statistics/history-frame.js";
import { HistoryStore } from "../../src/queue/statistics/history-store.js";
import { TaskTally } from "../../src/queue/statistics/task-tally.js";

/** The activity of one queue and type in the 10 s around `atMs`. */
export interface PastActivity {
  readonly atMs: number;
  readonly queue: string;
  readonly type: string;
  readonly submitted?: number;
  readonly completed?: number;
  readonly failed?: number;
  readonly died?: number;
  readonly pending?: number;
  readonly waitMs?: number;
  readonly runMs?: number;
}

const FRAMES_PER_WRITE = 10;

/** One frame per distinct time. */
export function framesOf(activities: readonly PastActivity[]): Frame[] {
  const frames = new Map<number, Frame>();
  for (const { atMs, queue, type, pending = 0, waitMs, runMs, died = 0, ...counts } of activities) {
    const frame = frames.get(atMs) ?? new Frame(atMs);
    frames.set(atMs, frame);
    const tally = new TaskTally();
    Object.assign(tally.counts, counts, { dead: died });
    if (waitMs !== undefined) tally.waitTimes.add(waitMs);
    if (runMs !== undefined) tally.runTimes.add(runMs);
    frame.count({ queue, type }, tally);
    for (const series of [SERIES.all, SERIES.queue + queue, SERIES.type + type]) {
      const cell = frame.cell(series);
      cell.sample({ pending: (cell.peaks[0] ?? 0) + pending, oldestWaitingMs: waitMs ?? 0 });
    }
  }
  return [...frames.values()];
}

export async function seedHistory(
  redisUrl: string,
  mesh: string,
  activities: readonly PastActivity[],
): Promise<void> {
  const redis = new Redis(redisUrl);
  try {
    const store = new HistoryStore(redis, keyPrefix(mesh), () => Infinity);
    const frames = framesOf(activities);
    while (frames.length > 0) {
      if (await store.add(frames.slice(0, FRAMES_PER_WRITE), Date.now()))
        frames.splice(0, FRAMES_PER_WRITE);
    }
  } finally {
    redis.disconnect();
  }
}
