// Converts between records and what BullMQ 5 and 6 store in Redis.
import type { JobJson, JobsOptions, RepeatableOptions } from "bullmq";
import { tryParse } from "../../contract/jobs.js";
import { fieldsOf, iterationId, type Scheduler } from "../../sdk/bullmq/schedulers.js";
import { objectOf } from "../../tooling/gateway-client.js";
import { isEarlyKey, withEarlyId } from "./early-repeatables.js";
import { hasFinished, type Item, type JobRecord, type MovableState } from "../model/records.js";

export type Hash = Readonly<Record<string, string | undefined>>;
/** Fields and values in turn, as Redis returns a hash. */
type Flat = readonly string[];

/** The keys of one item, as the scripts read and write them. An empty collection is omitted. */
export interface StoredItem {
  readonly queueKey: string;
  readonly job?: StoredJob | undefined;
  readonly scheduler?: StoredScheduler | undefined;
  readonly turnOf?: string | undefined;
}

export interface StoredJob {
  readonly id: string;
  /** The key of its state, such as "wait". */
  readonly list: string;
  /** Without one, a prioritized or delayed job goes behind its equals. */
  readonly score?: string | undefined;
  readonly dueAtMs?: number | undefined;
  readonly hash: Flat;
  readonly logs?: Flat | undefined;
  /** The key of its parent, if that waits for it. */
  readonly blocks?: string | undefined;
  readonly unprocessed?: number | undefined;
  readonly processed?: Flat | undefined;
  readonly ignored?: Flat | undefined;
  readonly failed?: Flat | undefined;
  /** -1 if its deduplication ID does not expire. */
  readonly claimTtlMs?: number | undefined;
  readonly follower?: Flat | undefined;
  /** It waits for a child in a queue that is not being moved. */
  readonly hasOutsideChild?: true | undefined;
}

export interface StoredScheduler {
  readonly id: string;
  readonly nextMs: string;
  readonly hash?: Flat | undefined;
}

/** A delayed job's score is its due time multiplied by this, plus a sequence number. */
export const SCORE_UNITS_PER_MS = 4_096;
const NO_TTL = -1;
const SECOND_MS = 1_000;
/** BullMQ abbreviates these options in Redis. */
const OPTION_NAMES = new Map([
  ["cpof", "continueParentOnFailure"],
  ["de", "deduplication"],
  ["fpof", "failParentOnFailure"],
  ["idof", "ignoreDependencyOnFailure"],
  ["kl", "keepLogs"],
  ["rdof", "removeDependencyOnFailure"],
]);
const ABBREVIATIONS = new Map([...OPTION_NAMES].map(([short, name]) => [name, short]));
const NUMERIC_REPEAT_FIELDS = ["every", "limit", "offset", "startDate", "endDate"];
/** The options that BullMQ sets for each iteration of a repeatable job. */
const ITERATION_OPTIONS = new Set([
  "jobId",
  "delay",
  "timestamp",
  "prevMillis",
  "repeat",
  "repeatJobKey",
]);

function optionsOf({ tm, omc, ...stored }: Readonly<Record<string, unknown>>): JobsOptions {
  const options = Object.entries(stored).map(
    ([name, value]) => [OPTION_NAMES.get(name) ?? name, value] as const,
  );
  const telemetry = {
    ...(typeof tm === "string" && { metadata: tm }),
    ...(typeof omc === "boolean" && { omitContext: omc }),
  };
  return { ...Object.fromEntries(options), ...((tm ?? omc) !== undefined && { telemetry }) };
}

function storedOptionsOf({ telemetry, ...options }: JobsOptions): string {
  const entries = Object.entries(options).map(
    ([name, value]) => [ABBREVIATIONS.get(name) ?? name, value] as const,
  );
  const { metadata: tm, omitContext: omc } = telemetry ?? {};
  return JSON.stringify({ ...Object.fromEntries(entries), tm, omc });
}

// From Redis

/** @throws Error if a field is not valid JSON */
export function itemOf({ queueKey, job, scheduler: storedScheduler, turnOf }: StoredItem): Item {
  const record = job && recordOf(queueKey, job);
  if (storedScheduler === undefined) return { queueKey, record, turnOf };
  const scheduler = schedulerOf(storedScheduler, record);
  if (record === undefined || hasFinished(record)) return { queueKey, record, scheduler };
  // A scheduler advances when the job with this ID starts. Early repeatable jobs have a checksum in their IDs.
  const id = iterationId(scheduler.id, scheduler.nextAtMs);
  const next = { ...record.job, id, opts: { ...record.job.opts, jobId: id } };
  return { queueKey, scheduler, record: { ...record, job: next } };
}

export function recordOf(queueKey: string, stored: StoredJob): JobRecord {
  const { id, list, unprocessed = 0, processed, ignored, failed, claimTtlMs } = stored;
  const job = jobOf(id, hashOf(stored.hash));
  const hasChildren = unprocessed > 0 || (processed ?? ignored ?? failed) !== undefined;
  const follower = stored.follower && hashOf(stored.follower);
  return {
    queueKey,
    state: list === "wait" || list === "paused" ? "waiting" : (list as MovableState),
    job,
    dueAtMs: dueTimeOf(stored),
    logs: stored.logs ?? [],
    blocksParent: stored.blocks !== undefined,
    children: hasChildren
      ? {
          unprocessed,
          processed: pairsOf(processed),
          ignored: pairsOf(ignored),
          failed: failed ?? [],
        }
      : undefined,
    claim:
      claimTtlMs === undefined ? undefined : { ttlMs: claimTtlMs < 0 ? undefined : claimTtlMs },
    follower:
      follower &&
      jobOf(follower["jid"] ?? `${id}-next`, {
        ...follower,
        timestamp: String(job.timestamp),
        parentKey: follower["pk"],
        parent: follower["pd"],
      }),
  };
}

export function dueTimeOf({ list, score }: StoredJob): number | undefined {
  return list === "delayed" ? Math.floor(Number(score) / SCORE_UNITS_PER_MS) : undefined;
}

function jobOf(id: string, hash: Hash): JobJson {
  const numberOf = (field: string): number | undefined =>
    hash[field] === undefined ? undefined : Number(hash[field]) || 0;
  const opts = optionsOf(objectOf(parse(hash, "opts")));
  // BullMQ's type does not allow the undefined values that its own backends return.
  return {
    id,
    name: hash["name"] ?? "",
    data: hash["data"] || "{}",
    opts,
    timestamp: numberOf("timestamp") ?? 0,
    delay: numberOf("delay") ?? 0,
    priority: numberOf("priority") ?? opts.priority ?? 0,
    progress: parse(hash, "progress") ?? 0,
    attemptsMade: numberOf("attemptsMade") ?? numberOf("atm") ?? 0,
    attemptsStarted: numberOf("ats") ?? 0,
    stalledCounter: numberOf("stc") ?? 0,
    processedOn: numberOf("processedOn"),
    processedBy: hash["pb"],
    finishedOn: numberOf("finishedOn"),
    returnvalue: hash["returnvalue"],
    failedReason: hash["failedReason"],
    stacktrace: hash["stacktrace"],
    parent: parse(hash, "parent"),
    parentKey: hash["parentKey"],
    repeatJobKey: hash["rjk"],
    deduplicationId: hash["deid"],
    deferredFailure: hash["defa"],
  } as JobJson;
}

/** A repeatable job of BullMQ 5 keeps its data and options, and sometimes its whole rule, only in its next job. */
function schedulerOf(stored: StoredScheduler, next: JobRecord | undefined): Scheduler {
  const hash = hashOf(stored.hash);
  const { repeat: nextRepeat, ...nextOptions } = (next?.job.opts ?? {}) as Record<string, unknown>;
  const isLegacy = hash["ic"] === undefined;
  const rule = { ...(isLegacy && objectOf(nextRepeat)), ...hash };
  const numbers = NUMERIC_REPEAT_FIELDS.flatMap((field) => {
    const value = rule[field] as string | number | null | undefined;
    if (value === undefined || value === null) return [];
    return [
      [field, Number.isNaN(Number(value)) ? new Date(value).getTime() : Number(value)] as const,
    ];
  });
  const repeat = {
    name: hash["name"] ?? next?.job.name ?? "",
    ...(typeof rule["pattern"] === "string" && { pattern: rule["pattern"] }),
    ...(typeof rule["tz"] === "string" && { tz: rule["tz"] }),
    ...Object.fromEntries(numbers),
  } as RepeatableOptions;
  const template = isLegacy
    ? Object.fromEntries(
        Object.entries(nextOptions).filter(([name]) => !ITERATION_OPTIONS.has(name)),
      )
    : optionsOf(objectOf(parse(hash, "opts")));
  // Some BullMQ 5 releases store the time without the offset, so later runs would be early.
  const { offset = 0 } = repeat;
  const lateMs = (next?.dueAtMs ?? 0) - Number(stored.nextMs);
  const lacksOffset = lateMs >= SECOND_MS && Math.abs(lateMs - offset) < SECOND_MS;
  const iteration = Number(hash["ic"] ?? objectOf(nextRepeat)["count"] ?? 1);
  return {
    id: stored.id,
    repeat,
    // If the scheduler stores no data, BullMQ 5 copies it from job to job.
    data: hash["data"] ?? next?.job.data ?? "{}",
    template,
    iteration,
    nextAtMs: Number(stored.nextMs) + (lacksOffset ? offset : 0),
    // A worker adds the next job when it starts an occurrence.
    lastAtMs: iteration > 1 ? next?.job.timestamp : undefined,
  };
}

function parse(hash: Hash, field: string): unknown {
  const text = hash[field];
  const value = tryParse(text);
  if (text && value === undefined) throw new Error(`${field} is not valid JSON`);
  return value;
}

export function pairsOf(flat: Flat = []): [string, string][] {
  return Array.from({ length: flat.length / 2 }, (_, at) => [
    flat[2 * at] ?? "",
    flat[2 * at + 1] ?? "",
  ]);
}

export function hashOf(flat: Flat | undefined): Hash {
  return Object.fromEntries(pairsOf(flat));
}

// To Redis

/** Who reads an exported queue. */
export interface Dialect {
  /** False if it is known to be BullMQ 6 or later. */
  readonly mayBeVersion5: boolean;
  /** Whether it is older than 5.10. */
  readonly isEarly: boolean;
  readonly isPaused: boolean;
}

/** For an early release, a scheduler needs its next job, from which its key is derived. */
export function storedItemOf(
  { queueKey, record, scheduler }: Item,
  { mayBeVersion5, isEarly, isPaused }: Dialect,
): StoredItem {
  // BullMQ 5 can lose the jobs in "wait" when it resumes. BullMQ 6 resumes from both lists, but counts only that one.
  const waitList = mayBeVersion5 && isPaused ? "paused" : "wait";
  const adapted = record && mayBeVersion5 ? withEarlyId(record, isEarly) : record;
  const job = adapted && storedJobOf(adapted, waitList);
  if (scheduler === undefined) return { queueKey, job };
  const stored = storedSchedulerOf(scheduler, mayBeVersion5);
  const earlyKey = isEarly ? adapted?.job.repeatJobKey : undefined;
  return { queueKey, job, scheduler: earlyKey ? { id: earlyKey, nextMs: stored.nextMs } : stored };
}

function storedSchedulerOf(scheduler: Scheduler, mayBeVersion5: boolean): StoredScheduler {
  const { id, repeat, template, iteration, nextAtMs } = scheduler;
  const opts = Object.keys(template).length > 0 ? storedOptionsOf(template) : undefined;
  // BullMQ 5 tells a scheduler from a repeatable job by its count of iterations.
  const ic = mayBeVersion5 && isEarlyKey(id, repeat.name, { ...repeat }) ? undefined : iteration;
  return { id, nextMs: String(nextAtMs), hash: flatOf({ ...fieldsOf(scheduler), opts, ic }) };
}

function storedJobOf(record: JobRecord, waitList: string): StoredJob {
  const { job, state, children, claim, follower } = record;
  const isTimed = state !== "waiting" && state !== "prioritized" && state !== "delayed";
  return {
    id: job.id,
    list: state === "waiting" ? waitList : state,
    score: isTimed ? String(job.finishedOn ?? job.processedOn ?? job.timestamp) : undefined,
    dueAtMs: record.dueAtMs,
    hash: flatOf({
      name: job.name,
      data: job.data,
      opts: storedOptionsOf(job.opts),
      timestamp: job.timestamp,
      delay: job.delay ?? 0,
      priority: job.priority ?? 0,
      progress: job.progress === 0 ? undefined : JSON.stringify(job.progress),
      atm: job.attemptsMade || undefined,
      ats: job.attemptsStarted || undefined,
      stc: job.stalledCounter || undefined,
      processedOn: job.processedOn,
      pb: job.processedBy,
      finishedOn: job.finishedOn,
      returnvalue: job.returnvalue,
      failedReason: job.failedReason,
      stacktrace: job.stacktrace,
      parent: job.parent && JSON.stringify(job.parent),
      parentKey: job.parentKey,
      rjk: job.repeatJobKey,
      deid: job.deduplicationId,
      defa: job.deferredFailure,
    }),
    logs: record.logs,
    blocks: record.blocksParent ? job.parentKey : undefined,
    processed: children?.processed.flat(),
    ignored: children?.ignored.flat(),
    failed: children?.failed,
    claimTtlMs: claim && (claim.ttlMs ?? NO_TTL),
    follower:
      follower &&
      flatOf({
        name: follower.name,
        data: follower.data,
        opts: storedOptionsOf(follower.opts),
        jid: follower.id,
        pk: follower.parentKey,
        pd: follower.parent && JSON.stringify(follower.parent),
        pdk: follower.parentKey && `${follower.parentKey}:dependencies`,
        rjk: follower.repeatJobKey,
      }),
  };
}

export function flatOf(fields: Readonly<Record<string, string | number | undefined>>): Flat {
  return Object.entries(fields).flatMap(([field, value]) =>
    value === undefined ? [] : [field, String(value)],
  );
}
