// Validates a submission and resolves its defaults into a task definition. Each error names the invalid field.
import type { EditCommand } from "../../gen/mesh/v1/command.js";
import type { Complete } from "../resources/fields.js";
import {
  type AdoptionScope,
  type Backoff,
  BackoffType,
  type Debounce,
  KeyScope,
  type LimitUses,
  OnDependencyFailure,
  OnParentFailure,
  type TaskDefinition,
  type TaskRetention,
} from "../../gen/mesh/v1/task.js";
import type { EditTaskRequest, SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import type { ChildOrigin } from "../../gen/mesh/v1/workflow.js";
import { requireThat } from "../errors.js";
import { jsonFaultOf } from "./json-text.js";
import { DEFAULT_QUEUE, isName, NAME_RULE, isUlid } from "./identifiers.js";
import { isPlain, PLAIN_RULE } from "./text-rule.js";
import { STEP_LIMITS, SUBMISSION_LIMITS as LIMITS } from "./request-limits.js";
import { requirePlausibleTime } from "./date-time.js";
import { limitTracestate } from "./tracestate.js";
import { type Payload, payloadText } from "../../wire/payload.js";

const DEFAULT_PRIORITY = 5;
export const MAX_PRIORITY: number = LIMITS.priority;

const MAX_SHOWN_LENGTH = 40;
/** W3C trace context: version 00 has 55 characters, later ones may have more. */
const MAX_TRACEPARENT_LENGTH = 256;
const MAX_SCOPE_LENGTH = 65_536;

/** Built once, because the checks of every submission take these messages as arguments. */
const TYPE_LENGTH_RULE = `must have 1 to ${LIMITS.typeLength} characters`;
const PRIORITY_RULE = `must be 0 to ${MAX_PRIORITY}`;
const ATTEMPTS_RULE = `must be 1 to ${LIMITS.attempts}`;
const DURATION_RULE = `must be at most ${LIMITS.attemptMs}`;
const KEY_LENGTH_RULE = `must have at most ${LIMITS.keyLength} characters`;
const DEPENDENCIES_RULE = `must name at most ${LIMITS.dependencies} tasks`;
const LABELS_RULE = `must have at most ${LIMITS.labels} labels`;
const METADATA_RULE = `must have at most ${LIMITS.metadata} keys`;

/** The defaults and limits for submissions. */
export interface SubmissionDefaults {
  readonly maxAttempts: number;
  readonly backoff: Backoff;
  /** Maximum size of `data` as JSON text. */
  readonly maxDataBytes: number;
  /** Replaces it in a transaction, and for a request with `largeData`. Default: the same. */
  readonly maxLargeDataBytes?: number;
  /** The scope of a submission's keys if it names none. Default: the mesh. */
  readonly keyScope?: (request: SubmitTaskRequest) => KeyScope;
}

export function maxLargeDataBytesOf(defaults: SubmissionDefaults): number {
  return defaults.maxLargeDataBytes ?? defaults.maxDataBytes;
}

/**
 * Validates a submission and resolves its defaults.
 *
 * @param id a ULID, generated if the request has none
 * @throws QueueError "invalid_field" naming the field
 */
export function defineTask(
  request: SubmitTaskRequest,
  id: string,
  nowMs: number,
  defaults: SubmissionDefaults,
): TaskDefinition {
  requireThat(isUlid(id), "id", "must be a ULID");
  checkType(request.type);
  const queue = request.queue === "" ? DEFAULT_QUEUE : request.queue;
  requireThat(isName(queue), "queue", NAME_RULE);
  const priority = request.priority ?? DEFAULT_PRIORITY;
  requireThat(priority <= MAX_PRIORITY, "priority", PRIORITY_RULE);
  const maxAttempts = request.maxAttempts ?? defaults.maxAttempts;
  requireThat(maxAttempts >= 1 && maxAttempts <= LIMITS.attempts, "maxAttempts", ATTEMPTS_RULE);
  const timeoutMs = request.timeoutMs ?? 0;
  requireThat(timeoutMs <= LIMITS.attemptMs, "timeoutMs", DURATION_RULE);
  const idempotencyKey = checkedKey("idempotencyKey", request.idempotencyKey);
  checkLabels(request.requires);
  requireThat(
    request.parent === "" || isUlid(request.parent),
    "parent",
    "must be the id of a task",
  );
  const debounce = checkedDebounce(request);
  const runAtMs = resolveRunAtMs(debounce ?? request, nowMs);
  const maxBytes =
    request.largeData === true ? maxLargeDataBytesOf(defaults) : defaults.maxDataBytes;
  const data = checkedData(request.data, maxBytes);
  const backoff = checkedBackoff(request.backoff, defaults.backoff);
  const deadlineMs = checkedDeadline(request.deadlineMs, runAtMs - nowMs);
  const uniqueKey = checkedKey("uniqueKey", request.uniqueKey);
  const canMatch = request.matchesFinished !== true || (uniqueKey !== "" && request.parent === "");
  requireThat(
    canMatch,
    "matchesFinished",
    "requires uniqueKey, and is not supported for a child task",
  );
  const after = checkedAfter(request.after, id);
  return {
    id,
    type: request.type,
    data,
    queue,
    priority,
    maxAttempts,
    backoff,
    timeoutMs,
    requires: request.requires,
    idempotencyKey,
    createdAtMs: nowMs,
    runAtMs,
    // The W3C standard requires dropping an invalid traceparent instead of rejecting the request.
    traceparent: request.traceparent.length > MAX_TRACEPARENT_LENGTH ? "" : request.traceparent,
    tracestate: request.traceparent === "" ? undefined : limitTracestate(request.tracestate),
    deadlineMs,
    uniqueKey,
    after,
    onDependencyFailure: checkedOnDependencyFailure(request.onDependencyFailure, after),
    schedule: "",
    parent: request.parent,
    joinsParent: (request.parent !== "" && request.detached !== true) || undefined,
    holdsDependencies: after.length > 0 || undefined,
    keepsResults: after.length > 0 || undefined,
    placement: undefined,
    adoptsDuplicate: undefined,
    adoptsWithin: adoptionScope(request),
    joinsAncestors: undefined,
    concurrencyKey: checkedConcurrencyKey(request.concurrencyKey),
    uses: checkedUses(request.uses),
    debounce,
    retention: checkedRetention(request.retention),
    keyScope: checkedKeyScope(request, defaults),
    exclusiveKeys: hasExclusiveKeys(request) || undefined,
    sourceKeys: undefined,
    edited: undefined,
    queueRetention: undefined,
    countedByQueue: undefined,
    matchedId: undefined,
    origin: checkedOrigin(request),
    onDead: request.onDead && checkType(request.onDead.type, "onDead"),
    alert: undefined,
    alertFor: undefined,
    onParentFailure: checkedOnParentFailure(request),
    boundTo: undefined,
    metadata: checkedMetadata(request.metadata),
    payloadHidden: undefined,
  } satisfies Complete<TaskDefinition>;
}

/**
 * Validates a submission away from the leader, which has its own defaults and can have a lower size limit.
 * @throws QueueError "invalid_field"
 */
export function checkSubmission(request: SubmitTaskRequest): void {
  const backoff = { type: BackoffType.FIXED, delayMs: 1, maxMs: 1, jitter: 0 };
  const defaults = { maxAttempts: 1, backoff, maxDataBytes: Infinity };
  defineTask(request, request.id || "0".repeat(26), Date.now(), defaults);
}

/**
 * Validates the values of an edit like those of a submission.
 * @throws QueueError "invalid_field"
 */
export function defineEdit(
  request: EditTaskRequest,
  nowMs: number,
  maxDataBytes: number,
): Pick<EditCommand, "data" | "priority" | "runAtMs"> {
  const { jobData, data = jobData, priority } = request;
  requireThat(
    request.data === undefined || jobData === undefined,
    "jobData",
    "cannot be combined with data: set one of them",
  );
  const field = jobData === undefined ? "data" : "jobData";
  const isRescheduled = request.delayMs !== undefined || request.runAtMs !== undefined;
  const isEmpty = data === undefined && priority === undefined && !isRescheduled;
  requireThat(
    !isEmpty,
    "data",
    "is missing: set at least one of data, priority, delayMs and runAt",
  );
  requireThat((priority ?? 0) <= MAX_PRIORITY, "priority", PRIORITY_RULE);
  return {
    data: data === undefined ? undefined : payloadText(checkedData(data, maxDataBytes, field)),
    priority,
    runAtMs: isRescheduled ? resolveRunAtMs(request, nowMs) : undefined,
  };
}

function checkedDebounce(request: SubmitTaskRequest): Debounce | undefined {
  const { debounce } = request;
  if (debounce === undefined) return undefined;
  const { key, delayMs, maxDelayMs = LIMITS.aheadMs } = debounce;
  requireThat(key !== "", "debounce.key", "must not be empty");
  checkedKey("debounce.key", key);
  checkDuration("debounce.delayMs", delayMs);
  checkDuration("debounce.maxDelayMs", maxDelayMs);
  requireThat(maxDelayMs >= delayMs, "debounce.maxDelayMs", "must be at least debounce.delayMs");
  // A replay of the parent would submit its old data again, and replace newer data.
  const childRule = "is not supported for a child task: submit it with a client, inside a step";
  requireThat(request.parent === "", "debounce", childRule);
  const conflicts = {
    delayMs: request.delayMs !== undefined,
    runAt: request.runAtMs !== undefined,
    deadlineMs: request.deadlineMs !== undefined,
    uniqueKey: request.uniqueKey !== "",
    after: request.after.length > 0,
  };
  for (const [field, isSet] of Object.entries(conflicts)) {
    requireThat(!isSet, field, "cannot be combined with debounce: omit one of them");
  }
  return debounce;
}

export function checkedRetention<Rule extends TaskRetention>(
  rule: Rule | undefined,
): Rule | undefined {
  if (rule === undefined) return undefined;
  checkDuration("retention.completedMs", rule.completedMs ?? 0);
  checkDuration("retention.deadMs", rule.deadMs ?? 0);
  return rule;
}

function checkDuration(field: string, ms: number): void {
  requireThat(ms >= 0 && ms <= LIMITS.aheadMs, field, `must be 0 to ${LIMITS.aheadMs} (ten years)`);
}

function hasExclusiveKeys(request: SubmitTaskRequest): boolean {
  const { uniqueKey, idempotencyKey, debounce, keyScope } = request;
  const hasKey = uniqueKey !== "" || idempotencyKey !== "" || debounce !== undefined;
  return hasKey && keyScope !== KeyScope.MESH && keyScope !== KeyScope.QUEUE;
}

/** Returns undefined for mesh scope. */
function checkedKeyScope(
  request: SubmitTaskRequest,
  defaults: SubmissionDefaults,
): KeyScope | undefined {
  const hasKey = request.uniqueKey !== "" || request.idempotencyKey !== "";
  const scope = request.keyScope || (hasKey ? defaults.keyScope?.(request) : undefined);
  if (scope === undefined || scope === KeyScope.MESH) return undefined;
  const isKnown = scope === KeyScope.QUEUE || scope === KeyScope.TYPE;
  requireThat(isKnown, "keyScope", `${scope} is not a valid mesh.v1.KeyScope`);
  return scope;
}

function adoptionScope({
  within,
  parent,
  uniqueKey,
  detached,
}: SubmitTaskRequest): AdoptionScope | undefined {
  if (within === undefined || parent === "" || detached === true || uniqueKey === "")
    return undefined;
  const fits = within.queues.join().length <= MAX_SCOPE_LENGTH;
  requireThat(fits, "within", `must have at most ${MAX_SCOPE_LENGTH} characters in total`);
  return within;
}

function checkedOrigin({ origin, parent }: SubmitTaskRequest): ChildOrigin | undefined {
  if (origin === undefined) return undefined;
  const { scopeLength, digestLength } = STEP_LIMITS;
  requireThat(parent !== "", "origin", "requires parent");
  requireThat(
    origin.scope.length <= scopeLength,
    "origin.scope",
    `must have at most ${scopeLength} characters`,
  );
  requireThat(
    origin.digest.length <= digestLength,
    "origin.digest",
    `must have at most ${digestLength} characters`,
  );
  return origin;
}

/** An empty key is usually a missing tenant id. Ignoring it would exempt the task from its limits. */
export function checkedConcurrencyKey(key: string | undefined): string | undefined {
  if (key === undefined) return undefined;
  requireThat(key !== "", "concurrencyKey", "must not be empty: give a key, or omit it");
  return checkedKey("concurrencyKey", key);
}

/** Sorts the limits, because their names are part of the name of the task's line. */
function checkedUses(uses: LimitUses | undefined): LimitUses | undefined {
  if (uses === undefined || uses.items.length === 0) return undefined;
  requireThat(uses.items.length <= LIMITS.uses, "uses", `must name at most ${LIMITS.uses} limits`);
  const items = uses.items.toSorted((a, b) => (a.name < b.name ? -1 : 1));
  for (const [at, { name, amount }] of items.entries()) {
    requireThat(isName(name), "uses", `has an invalid name: each name ${NAME_RULE}`);
    requireThat(name !== items[at - 1]?.name, `uses.${name}`, "must be listed only once");
    requireThat(amount >= 1, `uses.${name}`, "must be at least 1, or omitted");
  }
  return { items };
}

export function checkedKey(field: string, key: string): string {
  if (key === "") return key;
  requireThat(key.length <= LIMITS.keyLength, field, KEY_LENGTH_RULE);
  requireThat(isPlain(key), field, PLAIN_RULE);
  return key;
}

function checkedDeadline(deadlineMs: number | undefined, waitMs: number): number {
  if (deadlineMs === undefined) return 0;
  const isInRange = deadlineMs >= 1 && deadlineMs <= LIMITS.aheadMs;
  requireThat(isInRange, "deadlineMs", `must be 1 to ${LIMITS.aheadMs}`);
  const rule = "must be later than the start time (delayMs, runAt)";
  requireThat(deadlineMs > waitMs, "deadlineMs", rule);
  return deadlineMs;
}

/** Returns the dependencies without duplicates. */
function checkedAfter(requested: string[], id: string): string[] {
  if (requested.length === 0) return requested;
  requireThat(requested.length <= LIMITS.dependencies, "after", DEPENDENCIES_RULE);
  const after = [...new Set(requested)];
  for (const dependencyId of after) {
    requireThat(
      isUlid(dependencyId),
      "after",
      `must contain task ids, and "${truncate(dependencyId)}" is not one`,
    );
    requireThat(dependencyId !== id, "after", "must not name the task itself");
  }
  return after;
}

function checkedOnDependencyFailure(
  requested: OnDependencyFailure,
  after: readonly string[],
): OnDependencyFailure {
  if (after.length > 0) {
    const shouldRun = requested === OnDependencyFailure.RUN;
    return shouldRun ? OnDependencyFailure.RUN : OnDependencyFailure.CANCEL;
  }
  requireThat(
    requested === OnDependencyFailure.UNSPECIFIED,
    "onDependencyFailure",
    "can only be used with after",
  );
  return OnDependencyFailure.UNSPECIFIED;
}

/** A type's default also reaches its tasks that have no parent, so those ignore it. */
function checkedOnParentFailure({
  onParentFailure: policy,
  parent,
  detached,
}: SubmitTaskRequest): OnParentFailure | undefined {
  if (!policy || policy === OnParentFailure.RUN) return undefined;
  const rule = "is not a valid mesh.v1.OnParentFailure";
  requireThat(policy === OnParentFailure.CANCEL, "onParentFailure", rule);
  return parent === "" || detached === true ? undefined : policy;
}

/** Truncates client text for an error message. */
function truncate(text: string): string {
  return text.length <= MAX_SHOWN_LENGTH ? text : `${text.slice(0, MAX_SHOWN_LENGTH)}…`;
}

function checkedData(data: Payload, maxBytes: number, name = "data"): Payload {
  if (data === "") return "null";
  if (Buffer.byteLength(data) > maxBytes) {
    requireThat(false, name, `must have at most ${maxBytes} bytes as JSON`);
  }
  const fault = jsonFaultOf(data);
  if (fault !== undefined) {
    const syntaxRule = 'must be JSON text, such as "\\"hello\\"" or "{\\"ms\\":5}"';
    const field = [name, ...fault.path].join(".");
    requireThat(fault.key === undefined, `${field}.${fault.key ?? ""}`, "is a duplicate key");
    requireThat(false, field, fault.kind === "syntax" ? syntaxRule : fault.problem);
  }
  return data;
}

function resolveRunAtMs(
  request: Pick<SubmitTaskRequest, "delayMs" | "runAtMs">,
  nowMs: number,
): number {
  const { delayMs, runAtMs } = request;
  requireThat(
    delayMs === undefined || runAtMs === undefined,
    "runAt",
    "cannot be combined with delayMs",
  );
  const resolvedMs = runAtMs ?? nowMs + (delayMs ?? 0);
  const field = runAtMs === undefined ? "delayMs" : "runAt";
  requireThat(delayMs === undefined || delayMs >= 0, "delayMs", "must not be negative");
  requirePlausibleTime("runAt", runAtMs);
  requireThat(resolvedMs <= nowMs + LIMITS.aheadMs, field, "must be within ten years");
  return Math.max(resolvedMs, nowMs);
}

/** @throws QueueError "invalid_field" */
export function checkType(type: string, field = "type"): string {
  requireThat(type.length > 0 && type.length <= LIMITS.typeLength, field, TYPE_LENGTH_RULE);
  requireThat(isPlain(type), field, PLAIN_RULE);
  return type;
}

function checkedBackoff(requested: Backoff | undefined, fallback: Backoff): Backoff {
  if (requested === undefined) return fallback;
  const { jitter } = requested;
  requireThat(jitter >= 0 && jitter <= 1, "backoff.jitter", "must be 0 to 1");
  requireThat(requested.delayMs <= LIMITS.attemptMs, "backoff.delayMs", DURATION_RULE);
  requireThat(requested.maxMs <= LIMITS.attemptMs, "backoff.maxMs", DURATION_RULE);
  return {
    type: requested.type === BackoffType.FIXED ? BackoffType.FIXED : BackoffType.EXPONENTIAL,
    delayMs: requested.delayMs,
    maxMs: requested.maxMs === 0 ? Math.max(fallback.maxMs, requested.delayMs) : requested.maxMs,
    jitter,
  };
}

function checkedMetadata(metadata: Readonly<Record<string, string>>): Record<string, string> {
  const entries = Object.entries(metadata);
  const { metadata: maxKeys, metadataLength } = LIMITS;
  requireThat(entries.length <= maxKeys, "metadata", METADATA_RULE);
  for (const [name, text] of entries) {
    requireThat(isName(name), "metadata", `has an invalid key: each key ${NAME_RULE}`);
    const field = `metadata.${name}`;
    const isInRange = text.length > 0 && text.length <= metadataLength;
    requireThat(isInRange, field, `must have 1 to ${metadataLength} characters`);
    requireThat(isPlain(text), field, PLAIN_RULE);
  }
  return metadata;
}

function checkLabels(requires: readonly string[]): void {
  requireThat(requires.length <= LIMITS.labels, "requires", LABELS_RULE);
  for (const label of requires) {
    requireThat(
      label.length > 0 && label.length <= LIMITS.typeLength,
      "requires",
      `must contain labels of 1 to ${LIMITS.typeLength} characters`,
    );
    requireThat(isPlain(label), "requires", PLAIN_RULE);
  }
}
