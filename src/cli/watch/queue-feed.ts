// Polls the queues' counts and recent throughput.
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import { reasonLineOf } from "../exit.js";
import type { GatewayClient } from "../connect/gateway-client.js";
import { shownText } from "./mesh-sight.js";

const POLL_MS = 2_000;
/** The sparklines' window, in steps of 10 s. */
const WINDOW = "5m";
/** Queues that do not fit on the screen are only counted. */
const MAX_QUEUES = 200;

const queues = z.object({
  queues: z.array(
    z.object({
      name: shownText,
      paused: z.boolean(),
      /** Null while Redis is unavailable. */
      counts: z
        .object({
          scheduled: z.number(),
          pending: z.number(),
          running: z.number(),
          dead: z.number(),
        })
        .nullable(),
    }),
  ),
});
const series = z.object({ completedPerSecond: z.array(z.number().nullable()) });
const statistics = z.object({ all: series, queues: z.record(z.string(), series) });

/** Tasks completed per second, oldest first. Null if unknown. */
export type Course = readonly (number | null)[];
export type QueueSight = Readonly<z.infer<typeof queues>["queues"][number]> & {
  readonly course: Course;
};

export class QueueFeed {
  readonly #gateway: GatewayClient;
  readonly #onNews: () => void;
  #queues: readonly QueueSight[] = [];
  #course: Course = [];

  /** @param onNews called after each update */
  constructor(gateway: GatewayClient, onNews: () => void) {
    this.#gateway = gateway;
    this.#onNews = onNews;
  }

  /** Busiest first. */
  get queues(): readonly QueueSight[] {
    return this.#queues;
  }

  /** Throughput across all queues. */
  get course(): Course {
    return this.#course;
  }

  /** Polls until `signal` is aborted. A failed poll keeps the old data, which the overview marks as stale. */
  async follow(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await this.#ask().catch(reasonLineOf);
      await sleep(POLL_MS, undefined, { signal }).catch(() => undefined);
    }
  }

  async #ask(): Promise<void> {
    const [listed, told] = await Promise.all([
      this.#gateway.call(`/queues?limit=${MAX_QUEUES}`),
      this.#gateway.call(`/statistics?window=${WINDOW}`),
    ]);
    const { all, queues: courses } = statistics.parse(told);
    this.#course = all.completedPerSecond;
    this.#queues = queues
      .parse(listed)
      .queues.map((one) => ({ ...one, course: courses[one.name]?.completedPerSecond ?? [] }))
      .sort((a, b) => loadOf(b) - loadOf(a));
    this.#onNews();
  }
}

function loadOf({ counts, course }: QueueSight): number {
  const { pending = 0, running = 0 } = counts ?? {};
  return pending + running + (course.at(-1) ?? 0);
}
