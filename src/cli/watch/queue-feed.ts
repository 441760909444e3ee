// What the queues hold, and how many tasks of each were completed a second of late; asked again and again.
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import { reasonLineOf } from "../exit.js";
import type { GatewayClient } from "../connect/gateway-client.js";
import { shownText } from "./mesh-sight.js";

const POLL_MS = 2_000;
/** Of the sparklines: steps of 10 s. */
const WINDOW = "5m";
/** Those that do not fit are counted. */
const MAX_QUEUES = 200;

const queues = z.object({
  queues: z.array(
    z.object({
      name: shownText,
      paused: z.boolean(),
      /** Null while Redis does not answer. */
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

/** Tasks completed a second, the oldest first; null where nothing is known. */
export type Course = readonly (number | null)[];
export type QueueSight = Readonly<z.infer<typeof queues>["queues"][number]> & {
  readonly course: Course;
};

export class QueueFeed {
  readonly #gateway: GatewayClient;
  readonly #onNews: () => void;
  #queues: readonly QueueSight[] = [];
  #course: Course = [];

  /** @param onNews called after each change of what this knows */
  constructor(gateway: GatewayClient, onNews: () => void) {
    this.#gateway = gateway;
    this.#onNews = onNews;
  }

  /** Those with most to do first. */
  get queues(): readonly QueueSight[] {
    return this.#queues;
  }

  /** Of all tasks. */
  get course(): Course {
    return this.#course;
  }

  /** Asks until `signal` is aborted. What cannot be had stays as it was: the overview says that it is old. */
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
