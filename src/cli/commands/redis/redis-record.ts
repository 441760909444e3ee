// Reads and decodes everything that Redis stores for one task.
import type { Redis } from "ioredis";
import { debounceText, retentionText } from "../../../contract/option-text.js";
import {
  AttemptOutcome,
  KeyScope,
  type TaskDefinition,
  OnDependencyFailure,
  TaskStatus,
} from "../../../gen/mesh/v1/task.js";
import { laneName, RedisKeys, retentionSuffix } from "../../../queue/redis/keys.js";
import {
  decodeRunState,
  definitionOf,
  type RunState,
} from "../../../queue/redis/records/run-state.js";
import { isEncrypted, keyIdOf } from "../../../security/encryption/cipher.js";
import { textOf } from "../../../tooling/gateway-client.js";
import { truncate, paint, formatPairs, paintStatus } from "../../terminal/output.js";
import { table, timeOfDay } from "../../terminal/table.js";
import type { RedisSession } from "./redis-access.js";
import { payloadText } from "../../../wire/payload.js";

/** A part of a task and the key that stores it. */
export interface StoredPart {
  readonly key: string;
  readonly bytes: number;
  /** The raw stored content. */
  readonly text: string;
}

/** A sorted set that contains the task, with the task's score. */
export interface SetMembership {
  readonly key: string;
  readonly score: number;
}

/** Everything that Redis stores for a task. */
export type TaskRecord = Awaited<ReturnType<typeof recordOf>>;

/**
 * Returns undefined if the task does not exist.
 * @throws Error if the record has an unknown format
 */
export async function readRecord(
  { redis, mesh }: RedisSession,
  id: string,
): Promise<TaskRecord | undefined> {
  const keys = new RedisKeys(mesh);
  const stored = await redis.getBuffer(keys.task(id));
  return stored === null ? undefined : recordOf(redis, keys, id, stored);
}

async function recordOf(redis: Redis, keys: RedisKeys, id: string, stored: Buffer) {
  const state = decodeRunState(stored);
  const definition = definitionOf(state);
  const [data, result, progress, logLines, sets] = await Promise.all([
    readPart(redis, keys.data(id)),
    readPart(redis, keys.result(id)),
    readPart(redis, keys.progress(id)),
    redis.xlen(keys.log(id)),
    membershipsOf(redis, keys, id, state, definition),
  ]);
  return {
    id,
    key: keys.task(id),
    bytes: stored.length,
    status: enumName(TaskStatus, state.status),
    lane: laneName(state.queue, state.priority),
    sequence: state.sequence,
    attempts: state.attempts,
    maxAttempts: definition.maxAttempts,
    losses: state.losses,
    lapses: state.lapses,
    runAt: timeOf(state.runAtMs),
    startedAt: timeOf(state.startedAtMs),
    finishedAt: timeOf(state.finishedAtMs),
    deadlineAt: timeOf(state.options.deadlineAtMs),
    workerId: state.workerId,
    fence: state.fence,
    changedIndex: state.changedIndex,
    waitsFor: state.options.waitsFor,
    definition: {
      ...definition,
      data: undefined,
      onDependencyFailure: enumName(OnDependencyFailure, definition.onDependencyFailure),
      keyScope:
        definition.keyScope === undefined ? undefined : enumName(KeyScope, definition.keyScope),
      bytes: state.definition.length,
    },
    data: data ?? inlinePart(payloadText(definition.data)),
    result: result ?? (state.result.kind === "inline" ? inlinePart(state.result.text) : undefined),
    error: state.error,
    history: state.history.map((attempt) => ({
      ...attempt,
      outcome: enumName(AttemptOutcome, attempt.outcome),
    })),
    progress,
    logLines,
    standsIn: sets,
  };
}

/** A part that is stored in the record itself. */
function inlinePart(text: string): StoredPart | undefined {
  return text === "" ? undefined : { key: "", bytes: Buffer.byteLength(text), text };
}

async function readPart(redis: Redis, key: string): Promise<StoredPart | undefined> {
  const stored = await redis.getBuffer(key);
  return stored === null ? undefined : { key, bytes: stored.length, text: stored.toString("utf8") };
}

async function membershipsOf(
  redis: Redis,
  keys: RedisKeys,
  id: string,
  { queue, priority }: RunState,
  { uniqueKey, debounce }: TaskDefinition,
): Promise<readonly SetMembership[]> {
  const suffixes = [{}, { ownAge: true }, { queue }].map(retentionSuffix);
  const sets = [
    ...[keys.all, keys.lane(laneName(queue, priority)), keys.scheduled, keys.due, keys.running],
    ...[keys.completed, keys.dead, keys.cancelled, keys.deadlines, keys.settling],
    ...[keys.endedCompleted, keys.endedDead, keys.endedCancelled].flatMap((key) =>
      suffixes.map((suffix) => key + suffix),
    ),
    ...(uniqueKey === "" ? [] : [keys.keyed("unique", uniqueKey)]),
    ...(debounce === undefined ? [] : [keys.keyed("debounce", debounce.key)]),
  ];
  const scores = await Promise.all(sets.map((key) => redis.zscore(key, id)));
  return sets.flatMap((key, index) => {
    const score = scores[index];
    return score === null || score === undefined ? [] : [{ key, score: Number(score) }];
  });
}

function enumName(names: Readonly<Record<number, string>>, value: number): string {
  return (names[value] ?? String(value)).toLowerCase();
}

function timeOf(ms: number): string | undefined {
  return ms === 0 ? undefined : new Date(ms).toISOString();
}

const MAX_TEXT_LENGTH = 200;

/** Formats the record for display, showing where each part is stored. */
export function recordLines(record: TaskRecord): string[] {
  const { definition } = record;
  const { debounce } = definition;
  const rows: (readonly [string, string])[] = [
    ["key", `${record.key} (string, ${record.bytes} bytes)`],
    ["status", paintStatus(record.status)],
    ["lane", `${record.lane}: priority and queue`],
    ["sequence", `${record.sequence}: position in log order`],
    ["type", textOf(definition.type)],
    ["attempts", attemptsText(record)],
    ["may run", record.runAt ?? "immediately"],
    ["started", record.startedAt ?? ""],
    ["finished", record.finishedAt ?? ""],
    ["deadline", record.deadlineAt ?? ""],
    ["worker", workerText(record)],
    ["changed", `by entry ${record.changedIndex} of the log`],
    ["waits for", record.waitsFor.join(", ")],
    ["definition", `TaskDefinition in protobuf, ${definition.bytes} bytes of the record`],
    [
      "edited",
      definition.edited === true ? "data or priority differ from the submission in the log" : "",
    ],
    ["created", new Date(definition.createdAtMs).toISOString()],
    ["timeout", definition.timeoutMs === 0 ? "" : `${definition.timeoutMs} ms`],
    ["requires", definition.requires.map(textOf).join(", ")],
    ["idempotency", textOf(definition.idempotencyKey)],
    ["unique key", textOf(definition.uniqueKey)],
    ["key scope", definition.keyScope ?? ""],
    [
      "debounce",
      debounce === undefined ? "" : `${textOf(debounce.key)} (${debounceText(debounce)})`,
    ],
    ["retention", retentionText(definition.retention)],
    ["queue retention", retentionText(definition.queueRetention)],
    ["concurrency key", textOf(definition.concurrencyKey)],
    ["schedule", definition.schedule],
    ["data", partText(record.data)],
    ["result", partText(record.result)],
    [
      "error",
      record.error === undefined ? "" : truncate(storedText(record.error.message), MAX_TEXT_LENGTH),
    ],
    [
      "progress",
      record.progress === undefined ? "" : `${record.progress.text} (fence, percent, data)`,
    ],
    ["log", record.logLines === 0 ? "" : `${record.logLines} lines: taskmesh logs ${record.id}`],
    [
      "member of",
      record.standsIn.map(({ key, score }) => `${textOf(shortKey(key))} by ${score}`).join(", "),
    ],
  ];
  return [...formatPairs(rows.filter(([, value]) => value !== "")), ...historyLines(record)];
}

function attemptsText({ attempts, maxAttempts, losses, lapses }: TaskRecord): string {
  const lost = losses === 0 ? "" : `; node lost ${losses} times`;
  const lapsed = lapses === 0 ? "" : `; lease expired ${lapses} times`;
  return `${attempts} of ${maxAttempts}${lost}${lapsed}`;
}

function workerText({ workerId, fence }: TaskRecord): string {
  if (fence === 0) return "";
  return workerId === "" ? `none; the last fence was ${fence}` : `${workerId}, with fence ${fence}`;
}

function partText(part: StoredPart | undefined): string {
  if (part === undefined) return "";
  const location = part.key === "" ? "in the record" : `in ${part.key}`;
  return `${truncate(storedText(part.text), MAX_TEXT_LENGTH)} ${paint("dim", `(${part.bytes} bytes, ${location})`)}`;
}

function storedText(text: string): string {
  return isEncrypted(text) ? `encrypted with the key ${keyIdOf(text)}` : textOf(text);
}

/** Strips the prefix that all keys of the mesh share. */
function shortKey(key: string): string {
  return key.slice(key.indexOf("}:") + 2);
}

function historyLines({ history }: TaskRecord): string[] {
  if (history.length === 0) return [];
  const rows = history.map((one) => [
    String(one.attempt),
    one.outcome,
    one.workerId,
    String(one.fence),
    new Date(one.startedAtMs).toISOString(),
    String(one.endedIndex),
    truncate(storedText(one.error), 40),
  ]);
  const head = [
    { title: "ATTEMPT", narrow: { title: "TRY" } },
    "OUTCOME",
    { title: "WORKER", minWidth: 6 },
    "FENCE",
    { title: "STARTED", narrow: { title: "STARTED", cell: timeOfDay } },
    { title: "ENDED BY ENTRY", narrow: { title: "ENTRY" } },
    { title: "ERROR", minWidth: 10 },
  ];
  return ["", ...table(head, rows)];
}
