// `taskmesh bench`: measures the throughput and latency of a running mesh, as seen by gateway clients.
import { setTimeout as sleep } from "node:timers/promises";
import type { Command } from "commander";
import type { ClusterJson } from "../../../contract/resources/cluster.js";
import type { QueueJson } from "../../../contract/resources/queue.js";
import type { BatchJson, BatchResult } from "../../../contract/resources/responses.js";
import type { SubmittedTaskJson } from "../../../contract/resources/schemas.js";
import { clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { ExitError, reasonLineOf, usageError } from "../../../tooling/exit.js";
import { type GatewayClient, objectsOf, textOf } from "../../../tooling/gateway-client.js";
import { formatPairs, printOutput } from "../../terminal/output.js";
import { perSecond, quantile } from "../../scenario/statistics.js";
import { parseData } from "./submit.js";
import { withProgress } from "../../terminal/progress.js";

/** Interval between checks for finished tasks. */
const POLL_INTERVAL_MS = 50;
/** The benchmark fails if no task finishes for this long. */
const STALL_TIMEOUT_MS = 60_000;
const UNFINISHED_STATUSES = ["scheduled", "pending", "running"] as const;
const FAILED_STATUSES = ["dead", "cancelled"] as const;

type Counts = NonNullable<QueueJson["counts"]>;

interface BenchOptions extends ClientOptions {
  readonly tasks: number;
  readonly clients: number;
  readonly batch: number;
  readonly type: string;
  readonly data?: string;
  readonly queue: string;
}

/** Totals from the submission responses. */
interface Tally {
  acknowledged: number;
  refused: number;
  firstRejection?: string;
  /** Log index of the last acknowledged task. */
  index: number;
  /** Latency of each call. */
  readonly latenciesMs: number[];
}

export function benchCommand(): Command {
  return clientCommand("bench", "measure the throughput of the running mesh")
    .integer("--tasks <count>", "tasks to submit", 1, 1_000_000, 2_000)
    .integer("--clients <count>", "concurrent requests", 1, 1_000, 32)
    .integer("--batch <count>", "tasks per request", 1, 10_000, 1)
    .option("--type <type>", "task type", "process")
    .option("--data <data>", "task data as JSON; plain words are sent as a string")
    .option("--queue <name>", "queue to use; it must have no waiting tasks", "bench")
    .action(bench);
}

async function bench(options: BenchOptions): Promise<void> {
  const gateway = gatewayOf(options);
  const before = await countsOf(gateway, options.queue);
  if (before === undefined) throw new ExitError("Redis is unavailable, so tasks cannot be counted");
  if (sumOf(before, UNFINISHED_STATUSES) > 0) {
    throw usageError(
      `queue ${options.queue} already has waiting tasks: choose another with --queue`,
    );
  }
  const startMs = performance.now();
  const tally: Tally = { acknowledged: 0, refused: 0, index: 0, latenciesMs: [] };
  const progress = () => ({
    text: "tasks submitted",
    done: tally.acknowledged + tally.refused,
    total: options.tasks,
  });
  await withProgress(progress, () => submitAll(gateway, options, tally));
  const acknowledgedMs = performance.now() - startMs;
  const after = await waitUntilFinished(gateway, options.queue, tally);
  const finishedMs = performance.now() - startMs;
  const failed = sumOf(after, FAILED_STATUSES) - sumOf(before, FAILED_STATUSES);
  const { acknowledged, refused, latenciesMs } = tally;
  const report = {
    tasks: options.tasks,
    clients: options.clients,
    batch: options.batch,
    acknowledged,
    refused,
    completed: acknowledged - failed,
    acknowledgedPerSecond: perSecond(acknowledged, acknowledgedMs),
    completedPerSecond: perSecond(acknowledged - failed, finishedMs),
    answerMedianMs: roundToTenth(quantile(latenciesMs, 0.5)),
    answer99Ms: roundToTenth(quantile(latenciesMs, 0.99)),
  };

  const rows = Object.entries(report).map(([name, value]) => [name, String(value)] as const);
  printOutput(options, report, () => formatPairs(rows));
  if (refused > 0)
    throw new ExitError(`${refused} tasks were rejected: ${tally.firstRejection ?? ""}`);
  if (failed > 0) throw new ExitError(`${failed} tasks did not complete`);
}

async function submitAll(
  gateway: GatewayClient,
  options: BenchOptions,
  tally: Tally,
): Promise<void> {
  const { tasks, clients, batch, type, queue } = options;
  const data = options.data === undefined ? undefined : parseData(options.data);
  const task = { type, queue, data };
  let remaining = tasks;
  const client = async (): Promise<void> => {
    while (remaining > 0) {
      const size = Math.min(batch, remaining);
      remaining -= size;
      const sentMs = performance.now();
      const results = await submit(gateway, task, size).catch((error: unknown) => {
        tally.refused += size;
        tally.firstRejection ??= reasonLineOf(error);
        return [];
      });
      tally.latenciesMs.push(performance.now() - sentMs);
      for (const result of results) addResult(result, tally);
    }
  };
  await Promise.all(Array.from({ length: clients }, client));
}

/** Submits `size` tasks in one call and returns the result for each. */
async function submit(
  gateway: GatewayClient,
  task: object,
  size: number,
): Promise<readonly BatchResult[]> {
  if (size === 1) {
    return [
      { task: await gateway.call<SubmittedTaskJson>("/tasks", { method: "POST", body: task }) },
    ];
  }
  const body = Array.from({ length: size }, () => task);
  return objectsOf(
    (await gateway.call<BatchJson>("/tasks/batch", { method: "POST", body })).results,
  );
}

function addResult(result: BatchResult, tally: Tally): void {
  if ("error" in result) {
    tally.refused += 1;
    tally.firstRejection ??= textOf(result.error.detail);
    return;
  }
  tally.acknowledged += 1;
  tally.index = Math.max(tally.index, result.task.durability.index);
}

/** Waits until every acknowledged task has finished, and returns the queue's counts. */
async function waitUntilFinished(
  gateway: GatewayClient,
  queue: string,
  { acknowledged, index }: Tally,
): Promise<Counts> {
  let unfinished = Number.POSITIVE_INFINITY;
  let lastProgressAtMs = performance.now();
  const progress = () => ({
    text: "tasks finished",
    done: Math.max(0, acknowledged - unfinished),
    total: acknowledged,
  });
  return withProgress(progress, async () => {
    for (;;) {
      // The counts are complete only once Redis has applied the last submission.
      const cluster = await gateway.call<ClusterJson>("/cluster");
      const isApplied = cluster.redisAppliedIndex >= index;
      const counts = await countsOf(gateway, queue);
      const remaining =
        counts === undefined || !isApplied
          ? Number.POSITIVE_INFINITY
          : sumOf(counts, UNFINISHED_STATUSES);
      if (counts !== undefined && remaining === 0) return counts;
      if (remaining < unfinished) [unfinished, lastProgressAtMs] = [remaining, performance.now()];
      if (performance.now() - lastProgressAtMs > STALL_TIMEOUT_MS) {
        throw new ExitError(
          `no task has finished for ${STALL_TIMEOUT_MS / 1_000} s: ${remaining} tasks remain`,
        );
      }
      await sleep(POLL_INTERVAL_MS);
    }
  });
}

/** Undefined while Redis is unavailable. */
async function countsOf(gateway: GatewayClient, queue: string): Promise<Counts | undefined> {
  const { counts } = await gateway.call<QueueJson>(`/queues/${encodeURIComponent(queue)}`);
  return counts ?? undefined;
}

function sumOf(counts: Partial<Counts>, states: readonly (keyof Counts)[]): number {
  return states.reduce((sum, state) => sum + (counts[state] ?? 0), 0);
}

function roundToTenth(ms: number): number {
  return Math.round(ms * 10) / 10;
}
