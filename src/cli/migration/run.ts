// Runs `taskmesh import bullmq` and `taskmesh export bullmq`, and shows their progress.
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { type Endpoints, withEndpoints } from "../../migration/all-queues/endpoints.js";
import { Exporter } from "../../migration/all-queues/exporter.js";
import { Importer } from "../../migration/all-queues/importer.js";
import { watchingMesh } from "../../migration/all-queues/outages.js";
import { requireComplete, Tally } from "../../migration/all-queues/report.js";
import { requireCapacity, survey } from "../../migration/all-queues/survey.js";
import type { MeshAccess } from "../../migration/mesh/mesh-access.js";
import { type ImportOptions, importQueue } from "../../migration/one-queue/importer.js";
import { REDIS_TIMEOUT_MS } from "../../migration/redis/redis-catalog.js";
import { describeEndpoint } from "../../platform/redis/endpoint.js";
import { inspectRedis } from "../../platform/redis/inspection.js";
import { resolveNamespace } from "../../sdk/bullmq/namespace.js";
import { ExitError, messageOf, usageError } from "../../tooling/exit.js";
import type { ProgressState } from "../../tooling/format.js";
import { type ClientOptions, configOf, gatewayOf } from "../context.js";
import { isScreen, printError, printJson } from "../terminal/output.js";
import { formatProgress, withProgress } from "../terminal/progress.js";
import { printImportReport, printTransferReport } from "./reports.js";

const LOG_INTERVAL_MS = 5_000;
const STOP_SIGNALS = ["SIGINT", "SIGTERM"] as const;

export interface Flags extends ClientOptions, Partial<ImportOptions> {
  readonly all?: boolean;
  readonly follow?: boolean;
  readonly namespace?: string;
  readonly except?: readonly string[];
  readonly bullmqVersion?: string;
}

export async function importOne(url: string, flags: Flags): Promise<void> {
  const { queue, prefix = "bull", follow, except } = flags;
  if ((follow ?? except) !== undefined) throw usageError("--follow and --except require --all");
  if (queue === undefined)
    throw usageError("required option '--queue <name>' not specified; name a queue, or pass --all");
  if (flags.namespace !== undefined && flags.backend !== true)
    throw usageError("--namespace requires --backend");
  // A queue name in a Redis Cluster often has a hash tag, as in `{mail}`.
  const into = flags.into ?? queue.replace(/\{([^{}]+)\}/, "$1");
  if (flags.backend !== true && !isName(into))
    throw usageError(`the destination queue "${into}" ${NAME_RULE}; set it with --into`);

  let progress: ProgressState = { text: "reading the queue" };
  const onProgress = (state: ProgressState): unknown => (progress = state);
  const options = await prepare(url, { ...flags, queue, prefix, into, onProgress });
  const report = await withProgress(
    () => progress,
    () => importQueue(url, options),
  );
  if (flags.json === true) printJson(report);
  else printImportReport(report, options);
  if (flags.dryRun !== true && Object.keys(report.left).length > 0)
    throw new ExitError("not everything has been imported; see what the report lists as left");
}

export async function importAll(url: string, flags: Flags): Promise<void> {
  const options = await prepare(url, flags);
  const { follow = false, dryRun } = options;
  const report = await withEndpoints(url, options, async (endpoints) => {
    const queues = await withProgress("finding queues", () =>
      survey(endpoints, follow, printError),
    );
    requireCapacity(queues, options.config);
    if (dryRun === true) return new Tally().report(queues);
    const importer = new Importer(endpoints, follow);
    return showingProgress(endpoints, importer, async () => {
      if (follow) await untilSignal((signal) => importer.follow(signal, printError));
      return importer.finish();
    });
  });
  printTransferReport(report, options);
  if (dryRun !== true) requireComplete(report, "redis");
}

export async function exportAll(url: string, flags: Flags): Promise<void> {
  const options = await prepare(url, flags);
  const isDryRun = options.dryRun === true;
  const report = await withEndpoints(url, options, (endpoints) => {
    const exporter = new Exporter(endpoints, options.bullmqVersion);
    return showingProgress(endpoints, exporter, () => exporter.run(isDryRun));
  });
  printTransferReport(report, options);
  if (!isDryRun) requireComplete(report, "mesh");
}

/** Checks that Redis responds, and adds the mesh's address and settings to the options. */
async function prepare<T extends Flags>(url: string, options: T): Promise<T & MeshAccess> {
  if (!URL.canParse(url) || !/^rediss?:/.test(url))
    throw usageError("<redis> must be a URL such as redis://host:6379");
  const namespace = namespaceOf(options);
  const endpoint = describeEndpoint({ url });
  const inspection = await withProgress(`waiting for ${endpoint}`, () =>
    inspectRedis({ url }, REDIS_TIMEOUT_MS, undefined),
  );
  if (inspection.kind === "away")
    throw new ExitError(`cannot reach ${endpoint} (${inspection.reason})`);
  return { ...options, namespace, gateway: gatewayOf(options), config: configOf(options).config };
}

function namespaceOf({ namespace }: Flags): string {
  try {
    return resolveNamespace(namespace, "--namespace");
  } catch (error) {
    throw usageError(messageOf(error));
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
