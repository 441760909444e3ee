// Reads and rewrites the envelopes in which BullMQ and Celery store a job as a task's data. The dashboard loads this
// file too. Any client can submit such a task, so no field of an envelope is trusted, and a server parses none
// that can be an object or array.
import type { Job, Task } from "../gen/mesh/v1/task.js";
import { requireThat } from "./errors.js";
import {
  forEachMember,
  isArrayText,
  isObjectText,
  itemsOf,
  type Parts,
  partsOf,
  scalarOf,
  stringOf,
  withParts,
} from "./input/json-parts.js";
import { scanJson } from "./input/json-scan.js";
import { compactText } from "./input/json-strings.js";

type Fields = Readonly<Record<string, unknown>>;
type TaskKind = { readonly type: string; readonly requires: readonly string[] };

/** Precedes the queue's name in the type of a BullMQ job. */
export const BULLMQ_TYPE_PREFIX = "bullmq:";
/** An unlisted BullMQ parent that waits is scheduled further ahead than this. See sdk/bullmq/old-format.ts. */
export const PARENT_DELAY_MS = 3_285 * 86_400_000;
/** The metadata key of a task that continues a job after this many failed attempts elsewhere. */
export const RETRIES_KEY = "taskmesh.retries";
/** The variables of a BullMQ job that replace parts of its envelope. */
export const JOB_VARIABLES = ["job/data", "job/attempts"] as const;
/** The label of a BullMQ worker that also counts the stalls that a task's history has dropped. */
export const COUNTS_STALLS_LABEL = "bullmq-counts-stalls";
export const SCHEDULER_PREFIX = "scheduler/";

const DATA_LENGTH = ',"dataLength":';
const MEASURED_DATA = /^(\d+),"data":/;
/** Shorter data is parsed quickly, and its length would add noticeably to the memory of a backlog. */
const MIN_MEASURED_LENGTH = 512;

/** BullMQ's data may be nested more deeply than the mesh allows. Beyond this, it is shown as a string. */
const MAX_SHOWN_DEPTH = 1_000;
const MAX_ENVELOPE_FIELDS = 100;
const ENCODER = new TextEncoder();

/** The options and headers that tie a job to its ID, its time or other jobs. */
const UNCOPIED =
  /^(jobId|parent|delay|timestamp|prevMillis|repeat.*|deduplication|.+OnFailure|telemetry|eta|expires|group.*|parent_id)$/;

export function frameworkOf({ type, requires }: TaskKind): "bullmq" | "celery" | undefined {
  if (type.startsWith(BULLMQ_TYPE_PREFIX)) return "bullmq";
  return requires.includes("celery") ? "celery" : undefined;
}

/** @param variables the values of `JOB_VARIABLES` */
export function jobOf(
  task: TaskKind & Pick<Task, "id" | "data" | "externalId" | "maxAttempts">,
  [newData, attempts]: readonly (string | undefined)[] = [],
): Job | undefined {
  const framework = frameworkOf(task);
  if (framework === undefined || task.data === "") return undefined;
  const idOr = (id: string | undefined): string => task.externalId ?? stringOf(id) ?? task.id;
  if (framework === "celery") {
    const message = partsOf(task.data, "headers", "body", "properties");
    const headers = partsOf(message.headers, "task", "id", "argsrepr", "kwargsrepr");
    if (stringOf(headers.task) === undefined) return undefined;
    const [args, kwargs] = celeryBody(message) ?? [headers.argsrepr, headers.kwargsrepr];
    const data = withParts("{}", { args, kwargs });
    return { framework, id: idOr(headers.id), name: task.type, data };
  }
  const { id, name, data, json } = partsOf(task.data, "id", "name", "data", "json");
  const text = newData ?? stringOf(json);
  const shown = text === undefined ? (data ?? json) : shownData(text);
  const hasEnvelope = (data ?? json) !== undefined;
  return {
    framework,
    id: idOr(hasEnvelope ? id : undefined),
    name: (hasEnvelope && stringOf(name)) || "",
    data: shown ?? (task.data === "null" ? "{}" : task.data),
    exhausted: Number(scalarOf(partsOf(attempts, "made").made)) >= task.maxAttempts || undefined,
  };
}

/** Responses include a job's data unescaped, so text that the mesh has not validated must have valid syntax. */
function shownData(text: string): string {
  const kind = scanJson(ENCODER.encode(text), MAX_SHOWN_DEPTH)?.kind;
  return kind === "syntax" || kind === "depth" ? JSON.stringify(text) : text;
}

/**
 * The task's data after the job's own data is replaced.
 * @param jobData valid JSON text
 * @throws QueueError "invalid_field"
 */
export function withJobData(task: TaskKind & Pick<Task, "data">, jobData: string): string {
  if (frameworkOf(task) === "celery") return withArguments(task.data, jobData);
  return withParts(withoutData(task.data), { data: jobData });
}

/**
 * The task's data after an edit of its `data`. The omitted fields of an envelope
 * keep their values. Anything else is the job's own data.
 * @param edit valid JSON text
 * @throws QueueError "invalid_field"
 */
export function editedJob(task: TaskKind & Pick<Task, "data" | "job">, edit: string): string {
  if (!isEnvelope(task, edit)) return withJobData(task, edit);
  const sent = new Map<string, string>();
  forEachMember(edit, (key, value) => {
    const rule = `is an envelope with over ${MAX_ENVELOPE_FIELDS} fields: set jobData instead`;
    requireThat(sent.set(key, value).size <= MAX_ENVELOPE_FIELDS, "data", rule);
  });
  const kept = frameworkOf(task) === "celery" ? task.data : withoutData(task.data);
  return withParts(kept, { ...Object.fromEntries(sent), dataLength: undefined });
}

/** A BullMQ envelope without the job's data. */
function withoutData(stored: string): string {
  const { data, json } = partsOf(stored, "data", "json");
  if ((data ?? json) === undefined) return "{}";
  return withParts(stored, { data: undefined, json: undefined, dataLength: undefined });
}

function isEnvelope(task: TaskKind & Pick<Task, "data" | "job">, edit: string): boolean {
  if (frameworkOf(task) === "celery") {
    const { headers, body } = partsOf(edit, "headers", "body");
    return stringOf(partsOf(headers, "task").task) !== undefined && body !== undefined;
  }
  const identity = ["id", "name", "timestamp"] as const;
  const kept = withoutData(task.data);
  const stored = partsOf(kept, ...identity);
  const looksWhole = (text: string | undefined): boolean => {
    const { data, json, opts, name } = partsOf(text, "data", "json", "opts", "name");
    const hasSameName = kept !== "{}" && scalarOf(name) === scalarOf(stored.name);
    return (data ?? json) !== undefined && (opts !== undefined || hasSameName);
  };
  // The job's own data can look like an envelope too.
  const sent = partsOf(edit, ...identity);
  const isSameJob = identity.every((key) => scalarOf(sent[key]) === scalarOf(stored[key]));
  return looksWhole(edit) && (isSameJob || !looksWhole(task.job?.data));
}

/** A Celery worker holds a message until its ETA, so that must move with the task's start time. */
export function withEta(message: string, atMs: number): string {
  const eta = JSON.stringify(new Date(atMs));
  return withParts(message, { headers: withParts(partsOf(message, "headers").headers, { eta }) });
}

/**
 * The data of a new task that runs a job again under a new ID, outside its flow or scheduler.
 * @param task with its data parsed
 * @param data the new job's own data
 * @throws QueueError "invalid_field"
 */
export function copyOfJob(
  task: TaskKind & { readonly data: unknown; readonly maxAttempts?: unknown },
  data: unknown,
): Fields {
  const copied = (fields: unknown): Fields =>
    Object.fromEntries(Object.entries(fieldsOf(fields)).filter(([key]) => !UNCOPIED.test(key)));
  if (frameworkOf(task) === "bullmq") {
    const { name, opts } = bullmqEnvelope(task.data);
    return { name, opts: { ...copied(opts), attempts: task.maxAttempts }, data };
  }
  // A browser has randomUUID only on HTTPS and localhost.
  const id = "xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx".replaceAll("x", () =>
    Math.floor(Math.random() * 16).toString(16),
  );
  const edited = withArguments(JSON.stringify(task.data), JSON.stringify(data), "{}");
  const message = fieldsOf(JSON.parse(edited));
  return {
    ...message,
    headers: { ...copied(message["headers"]), id, root_id: id, retries: 0 },
    properties: { ...fieldsOf(message["properties"]), correlation_id: id },
  };
}

/**
 * The options by which BullMQ orders and retries a job, instead of the task's priority and backoff.
 * @param task with its data parsed
 */
export function bullmqOptionsOf(task: TaskKind & { readonly data: unknown }): Fields | undefined {
  return frameworkOf(task) === "bullmq" ? fieldsOf(bullmqEnvelope(task.data)["opts"]) : undefined;
}

/**
 * Joins the parts of a BullMQ envelope. Long data is preceded by its length, so that `splitEnvelope` can find it.
 * @param fields a JSON object without its closing brace
 */
export function joinEnvelope(fields: string, data: string): string {
  const length = data.length < MIN_MEASURED_LENGTH ? "" : `${DATA_LENGTH}${data.length}`;
  return `${fields}${length},"data":${data}}`;
}

/**
 * Parses a BullMQ envelope, except for its data. Undefined if the data has no length, or if a client that ignores the
 * length has changed the envelope.
 */
export function splitEnvelope(text: string): { fields: Fields; data: string } | undefined {
  const end = text.indexOf(DATA_LENGTH);
  const match = end < 0 ? null : MEASURED_DATA.exec(text.slice(end + DATA_LENGTH.length));
  if (match === null) return undefined;
  const data = match.input.slice(match[0].length, -1);
  // If the match is inside an option, the text before it is not a whole object.
  const fields = data.length === Number(match[1]) ? tryParse(`${text.slice(0, end)}}`) : undefined;
  return fields === undefined ? undefined : { fields: fieldsOf(fields), data };
}

/** The job's name in the start of an envelope with long data. */
export function nameInEnvelopeStart(text: string): string | undefined {
  return text.includes(DATA_LENGTH) ? stringOf(partsOf(text, "name").name) : undefined;
}

/** Another client may send the data without an envelope. */
export function bullmqEnvelope(stored: unknown): Fields {
  const fields = fieldsOf(stored);
  return "data" in fields || "json" in fields ? fields : { data: stored ?? {} };
}

type CeleryMessage = Parts<"body" | "properties">;

/** The args, kwargs and workflow of a message. Undefined unless they are JSON that the mesh accepts. */
function celeryBody({ body, properties }: CeleryMessage): (string | undefined)[] | undefined {
  const text = stringOf(body) ?? "";
  const isBase64 = stringOf(partsOf(properties, "body_encoding").body_encoding) === "base64";
  const bytes = isBase64 ? decodeBase64(text) : ENCODER.encode(text);
  const json = bytes && scanJson(bytes) === undefined ? compactText(bytes) : undefined;
  if (!isArrayText(json)) return undefined;
  const [args, kwargs, workflow] = itemsOf(json);
  return [args, kwargs, workflow];
}

/** Browsers have no Buffer. */
function decodeBase64(text: string): Uint8Array | undefined {
  try {
    const binary = atob(text);
    return new Uint8Array(binary.length).map((_, at) => binary.charCodeAt(at));
  } catch {
    return undefined;
  }
}

function withArguments(message: string, data: string, workflow?: string): string {
  const { headers, ...parts } = partsOf(message, "headers", "body", "properties");
  const body = celeryBody(parts);
  const { args, kwargs } = partsOf(data, "args", "kwargs");
  const hasOthers = withParts(data, { args: undefined, kwargs: undefined }) !== "{}";
  requireThat(
    body !== undefined,
    "data",
    "cannot replace arguments that are not plain JSON: send a new task from Celery",
  );
  requireThat(
    isArrayText(args) && isObjectText(kwargs) && !hasOthers,
    "data",
    'of a Celery job must have the form {"args": [], "kwargs": {}}',
  );
  // Like the transport, keep a text body in ASCII.
  const text = `[${args},${kwargs},${workflow ?? body?.[2] ?? "null"}]`.replaceAll(
    /[\u0080-\uffff]/g,
    (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
  return withParts(message, {
    body: JSON.stringify(text),
    // Workers log these, and the application may have masked secrets in the old ones.
    headers: withParts(headers, { argsrepr: '"(...)"', kwargsrepr: '"{...}"' }),
    properties: withParts(parts.properties, { body_encoding: "null" }),
  });
}

function fieldsOf(value: unknown): Fields {
  return typeof value === "object" && value !== null && !Array.isArray(value)
    ? (value as Fields)
    : {};
}

/** Undefined if the value is not JSON text. A server must not call it with a user's value. */
export function tryParse(text: unknown): unknown {
  try {
    return typeof text === "string" ? JSON.parse(text) : undefined;
  } catch {
    return undefined;
  }
}

/** Maximum number of lines in one call that appends to a job's log. */
export const MAX_APPENDED_LINES = 100;
/** Maximum length of each of those lines, in characters. */
export const MAX_APPENDED_LENGTH = 65_536;
