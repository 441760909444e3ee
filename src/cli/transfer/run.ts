// Runs `taskmesh import bullmq --all` and `taskmesh export bullmq`.
import { VERSION_7 } from "../../contract/input/mesh-versions.js";
import type { Config } from "../../platform/config/schema.js";
import { configOf } from "../context.js";
import { ExitError } from "../../tooling/exit.js";
import { isScreen, printError } from "../terminal/output.js";
import { formatProgress, type ProgressState, withProgress } from "../terminal/progress.js";
import type { QueuePair } from "./batch-mover.js";
import {
  countBothSides,
  type Endpoints,
  type TransferOptions,
  withEndpoints,
} from "./endpoints.js";
import { Exporter } from "./exporter.js";
import { Importer } from "./importer.js";
import { watchingMesh } from "./outages.js";
import { printReport, type QueueCounts, requireComplete, Tally } from "./report.js";

const LOG_INTERVAL_MS = 5_000;
const STOP_SIGNALS = ["SIGINT", "SIGTERM"] as const;

export async function importAll(
  url: string,
  options: TransferOptions & { readonly follow?: boolean },
): Promise<void> {
  const { follow = false, dryRun } = options;
  const report = await withEndpoints(url, options, async (endpoints) => {
    const queues = await withProgress("finding queues", () => survey(endpoints, follow));
    await requireCapacity(endpoints, queues, configOf(options).config);
    if (dryRun === true) return new Tally().report(queues);
    const importer = new Importer(endpoints, follow);
    return showingProgress(endpoints, importer, async () => {
      if (follow) await untilSignal((signal) => importer.follow(signal, printError));
      return importer.finish();
    });
  });
  printReport(report, options);
  if (dryRun !== true) requireComplete(report, "redis");
}

export async function exportAll(url: string, options: TransferOptions): Promise<void> {
  const isDryRun = options.dryRun === true;
  const report = await withEndpoints(url, options, (endpoints) => {
    const exporter = new Exporter(endpoints, options.bullmqVersion);
    return showingProgress(endpoints, exporter, () => exporter.run(isDryRun));
  });
  printReport(report, options);
  if (!isDryRun) requireComplete(report, "mesh");
}

async function survey(endpoints: Endpoints, isFollowing: boolean): Promise<QueueCounts[]> {
  const keys = await endpoints.catalog.findQueues();
  if (!isFollowing) endpoints.requireExceptions(keys);
  const problem = endpoints.unknownExceptions(keys);
  if (problem !== undefined) printError(`${problem} yet; one that appears will stay in Redis`);
  const pairs: QueuePair[] = [];
  for (const key of keys) if (endpoints.isSelected(key)) pairs.push(await endpoints.open(key));
  if (pairs.length === 0)
    throw new ExitError(
      "found no BullMQ queue in this Redis; check the URL's database number, --prefix and --except",
    );
  return countBothSides(pairs);
}

/** @param config approximates the mesh's settings, which the nodes do not expose */
async function requireCapacity(
  { session }: Endpoints,
  queues: readonly QueueCounts[],
  { retention }: Config,
): Promise<void> {
  const { version } = await session.call("getCluster", { withoutCounts: true });
  if (version < VERSION_7)
    throw new ExitError(`--all requires mesh version ${VERSION_7}: upgrade and start every node`);
  for (const [state, rule] of [
    ["completed", "completed"],
    ["failed", "dead"],
  ] as const) {
    const count = queues.reduce((sum, { redis }) => sum + redis[state], 0);
    const { maxCount } = retention[rule];
    if (count > maxCount)
      throw new ExitError(
        `Redis has ${count} ${state} jobs, and the mesh would delete all but ${maxCount}; raise retention.${rule}.maxCount for the nodes and this command, or remove old jobs with queue.clean()`,
      );
  }
}

/** Without a terminal, logs a line every few seconds if anything has changed. */
async function showingProgress<T>(
  endpoints: Endpoints,
  source: { readonly progress: ProgressState },
  work: () => Promise<T>,
): Promise<T> {
  let logged = "";
  const log = (): void => {
    const line = formatProgress(source.progress, process.stderr);
    if (line !== logged) printError((logged = line));
  };
  const timer = isScreen(process.stderr) ? undefined : setInterval(log, LOG_INTERVAL_MS);
  const watched = (): Promise<T> => watchingMesh(() => endpoints.probeMesh(), printError, work);
  return withProgress(() => source.progress, watched).finally(() => clearInterval(timer));
}

/** Aborts the signal of `work` on Ctrl-C or SIGTERM. */
async function untilSignal(work: (signal: AbortSignal) => Promise<void>): Promise<void> {
  const stop = new AbortController();
  const onSignal = (): void => stop.abort();
  for (const signal of STOP_SIGNALS) process.on(signal, onSignal);
  try {
    await work(stop.signal);
  } finally {
    for (const signal of STOP_SIGNALS) process.off(signal, onSignal);
  }
}
