// Polls the queues' counts and recent throughput.
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import { reasonLineOf } from "../../tooling/exit.js";
import type { GatewayClient } from "../../tooling/gateway-client.js";
import { displayText } from "./overview-schema.js";

const POLL_MS = 2_000;
/** The sparklines' window, in steps of 10 s. */
const WINDOW = "5m";
/** Queues that do not fit on the screen are only counted. */
const MAX_QUEUES = 200;

const queues = z.object({
  queues: z.array(
    z.object({
      name: displayText,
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
export type ThroughputSeries = readonly (number | null)[];
export type QueueView = Readonly<z.infer<typeof queues>["queues"][number]> & {
  readonly throughput: ThroughputSeries;
};

export class QueueFeed {
  readonly #gateway: GatewayClient;
  readonly #onUpdate: () => void;
  /** Busiest first. */
  queues: readonly QueueView[] = [];
  /** Throughput across all queues. */
  throughput: ThroughputSeries = [];

  /** @param onUpdate called after each update */
  constructor(gateway: GatewayClient, onUpdate: () => void) {
    this.#gateway = gateway;
    this.#onUpdate = onUpdate;
  }

  /** Polls until `signal` is aborted. A failed poll keeps the old data, which the overview marks as stale. */
  async follow(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await this.#poll().catch(reasonLineOf);
      await sleep(POLL_MS, undefined, { signal }).catch(() => undefined);
    }
  }

  async #poll(): Promise<void> {
    const [queuesJson, statisticsJson] = await Promise.all([
      this.#gateway.call(`/queues?limit=${MAX_QUEUES}`),
      this.#gateway.call(`/statistics?window=${WINDOW}`),
    ]);
    const { all, queues: seriesByQueue } = statistics.parse(statisticsJson);
    this.throughput = all.completedPerSecond;
    this.queues = queues
      .parse(queuesJson)
      .queues.map((one) => ({
        ...one,
        throughput: seriesByQueue[one.name]?.completedPerSecond ?? [],
      }))
      .sort((a, b) => loadOf(b) - loadOf(a));
    this.#onUpdate();
  }
}

function loadOf({ counts, throughput }: QueueView): number {
  const { pending = 0, running = 0 } = counts ?? {};
  return pending + running + (throughput.at(-1) ?? 0);
}
