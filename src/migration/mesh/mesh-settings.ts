// Moves the state of a queue, apart from its jobs and schedulers, into and out of the mesh.
import { isDeepStrictEqual } from "node:util";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { isSet, not, when, write, writeJson } from "../../sdk/bullmq/changes.js";
import { Claim, CLAIM_PREFIX, FOLLOWER_PREFIX } from "../../sdk/bullmq/deduplication.js";
import { WINDOW_KEY } from "../../sdk/bullmq/limiter.js";
import { type MeshQueue, prefixQuery } from "../../sdk/bullmq/mesh-queue.js";
import { METRICS_PREFIX, readSeries } from "../../sdk/bullmq/metrics.js";
import { COUNTER_KEY, NAME_KEY } from "../../sdk/bullmq/names.js";
import { checkOwner, OWNER_KEYS, recordOwner } from "../../sdk/bullmq/owner.js";
import { claimFor } from "../../sdk/bullmq/producer.js";
import {
  leaveSharedQueue,
  readMeta,
  setPaused,
  writeMeta,
} from "../../sdk/bullmq/queue-settings.js";
import { hasCode } from "../../sdk/bullmq/session.js";
import { IMPORT_PREFIX } from "../../sdk/bullmq/standby.js";
import type { QueryResult } from "../../gen/mesh/v1/query.js";
import type { Variable } from "../../gen/mesh/v1/variable.js";
import { ExitError } from "../../tooling/exit.js";
import {
  type LooseClaim,
  METRIC_OUTCOMES,
  type QueueRecord,
  type Settings,
  settingsOf,
} from "../model/records.js";

/** The settings that Redis had when it was last read. */
const IMPORTED_KEY = `${IMPORT_PREFIX}settings`;
/** The queue's record from before an export paused it. */
const EXPORTING_KEY = "exporting";
/** An import of release 0.6 writes it. */
const RESERVED_KEY = "imported-ids";
const LIMIT_FIELDS = [["concurrency"], ["max", "duration"]] as const;

/**
 * @param records whether a queue without an owner gets this one
 * @throws ExitError if the queue belongs to another Redis
 */
export async function requireOwner(
  queue: MeshQueue,
  redis: string,
  records = false,
): Promise<void> {
  try {
    if (!(await checkOwner(queue, "import", redis)) && records)
      await recordOwner(queue, "import", redis);
  } catch (error) {
    throw hasCode(error, "invalid_field") ? new ExitError(error.message) : error;
  }
}

// Import

/** Returns the settings that an earlier import has seen. */
export async function beginImport(queue: MeshQueue): Promise<Settings | undefined> {
  if ((await queue.read(queue.variable(EXPORTING_KEY))) !== undefined)
    throw new ExitError(
      `an export of ${queue.qualifiedName} is unfinished; run taskmesh export bullmq again first`,
    );
  await queue.transact([writeJson(queue.variable(NAME_KEY), queue.qualifiedName)]);
  return (await queue.read<Settings>(queue.variable(IMPORTED_KEY)))?.value;
}

/** Stores the metrics and the limiter's window, unless the mesh has its own. */
export async function importCounters(
  queue: MeshQueue,
  { window, metrics }: QueueRecord,
): Promise<void> {
  const changes = Object.entries(metrics).map(([outcome, series]) => {
    const variable = queue.variable(METRICS_PREFIX + outcome);
    return when([not(isSet(variable))], writeJson(variable, series));
  });
  if (window !== undefined) {
    const variable = queue.variable(WINDOW_KEY);
    const counter = { $case: "counter", value: window.count } as const;
    changes.push(when([not(isSet(variable))], write(variable, counter, { ttlMs: window.ttlMs })));
  }
  if (changes.length > 0) await queue.transact(changes);
}

/** Applies only what has changed in Redis, so that a later import does not undo a change in the mesh. */
export async function importSettings(
  queue: MeshQueue,
  settings: Settings,
  before: Settings | undefined,
): Promise<void> {
  if (isDeepStrictEqual(settings, before)) return;
  await importLimits(queue, settings, before);
  if (settings.paused !== before?.paused) await setPaused(queue, settings.paused !== undefined);
  await queue.transact([writeJson(queue.variable(IMPORTED_KEY), settings)]);
}

/** Without `before`, keeps the limits that the mesh already has. */
export async function importLimits(
  queue: MeshQueue,
  settings: Settings,
  before?: Settings,
): Promise<void> {
  const current = await readMeta(queue);
  const changed = LIMIT_FIELDS.filter(
    (fields) =>
      fields.some((field) => settings[field] !== before?.[field]) &&
      (before !== undefined || !(fields[0] in current)),
  );
  await writeMeta(
    queue,
    Object.fromEntries(changed.flat().map((field) => [field, settings[field]])),
  );
}

export async function importClaims(queue: MeshQueue, claims: readonly LooseClaim[]): Promise<void> {
  await Promise.all(
    claims.map(({ id, jobId, ttlMs }) =>
      queue.transact(claimFor(queue, new Claim(queue, id), jobId, undefined, ttlMs)),
    ),
  );
}

// Export

/** Pauses the queue, so that no job runs after it has been copied, and returns its record from before. */
export async function beginExport(queue: MeshQueue): Promise<QueueRecord> {
  const saved = queue.variable(EXPORTING_KEY);
  const record = (await queue.read<QueueRecord>(saved))?.value ?? (await readRecord(queue));
  await queue.transact([writeJson(saved, record)]);
  await queue.session.change("pauseQueue", { name: queue.meshName, type: queue.taskType });
  const counter = await queue.read<number>(queue.variable(COUNTER_KEY));
  return { ...record, lastJobNumber: counter?.value ?? 0 };
}

async function readRecord(queue: MeshQueue): Promise<QueueRecord> {
  const [meta, { rate, limitedForMs }, counter, ...series] = await Promise.all([
    readMeta(queue),
    queue.status(),
    queue.read<number>(queue.variable(WINDOW_KEY)),
    ...METRIC_OUTCOMES.map((outcome) => readSeries(queue, outcome)),
  ]);
  let window = counter?.ttlMs ? { count: counter.value, ttlMs: counter.ttlMs } : undefined;
  if (rate !== undefined && limitedForMs > 0) window = { count: rate.count, ttlMs: limitedForMs };
  const metrics = METRIC_OUTCOMES.flatMap((outcome, at) =>
    series[at] ? [[outcome, series[at]] as const] : [],
  );
  return {
    settings: settingsOf(meta),
    lastJobNumber: 0,
    window,
    metrics: Object.fromEntries(metrics),
  };
}

export async function* variablePages(
  queue: MeshQueue,
  prefix: string,
): AsyncGenerator<readonly Variable[]> {
  for (let after: string | undefined = ""; after !== undefined;) {
    const page: QueryResult = await queue.query(
      prefixQuery(queue.variable(prefix), TRANSACTION_LIMITS.queries, after),
    );
    if (page.variables.length > 0) yield page.variables;
    after = page.nextAfter;
  }
}

export async function deleteVariables(
  queue: MeshQueue,
  variables: readonly Pick<Variable, "key">[],
): Promise<void> {
  if (variables.length > 0)
    await queue.transact(variables.map(({ key }) => write(queue.variable(key))));
}

/** Leaves the queue as if BullMQ had never used it, so that a later import starts afresh. */
export async function finishExport(queue: MeshQueue): Promise<void> {
  if (!(await leaveSharedQueue(queue))) {
    await writeMeta(queue, { concurrency: undefined, max: undefined, duration: undefined });
    await queue.session.change("resumeQueue", { name: queue.meshName, forget: true });
  }
  for (const prefix of [CLAIM_PREFIX, FOLLOWER_PREFIX, METRICS_PREFIX, IMPORT_PREFIX])
    for await (const page of variablePages(queue, prefix)) await deleteVariables(queue, page);
  const keys = [
    COUNTER_KEY,
    RESERVED_KEY,
    WINDOW_KEY,
    NAME_KEY,
    EXPORTING_KEY,
    ...OWNER_KEYS.application,
  ];
  await deleteVariables(
    queue,
    keys.map((key) => ({ key })),
  );
}
