// Every error code of the gateway, with its status and cause. A test checks that docs/reference/http-api.md
// lists the same codes.

interface DescribedError {
  readonly status: number;
  readonly when: string;
}

export const ERRORS = {
  malformed_json: { status: 400, when: "The body is empty, invalid JSON or invalid UTF-8." },
  malformed_request: { status: 400, when: "The request is malformed." },
  unauthenticated: { status: 401, when: "The call requires a token or certificate; see Access." },
  forbidden: {
    status: 403,
    when: "The caller lacks the required role, or is a page of another site.",
  },
  chaos_disabled: { status: 403, when: "`chaos.enabled` is false." },
  read_only: { status: 403, when: "This gateway is read-only (`gateway.readOnly`)." },
  not_found: { status: 404, when: "No resource has this id or name." },
  unknown_route: { status: 404, when: "There is no such path." },
  method_not_allowed: { status: 405, when: "The path does not support this method; see `Allow`." },
  already_ended: {
    status: 409,
    when: "The task has finished, so it cannot be cancelled, edited or sent an event.",
  },
  not_editable: {
    status: 409,
    when: "The task is running, a wait decides when it resumes, or `ifRevision` is outdated.",
  },
  not_deletable: { status: 409, when: "The task is unfinished, or another task still needs it." },
  last_worker: { status: 409, when: "The last node that accepts tasks cannot be drained." },
  not_running: { status: 409, when: "Only a running node can be frozen." },
  not_supervised: { status: 409, when: "The gateway was not started by `taskmesh up`." },
  not_retryable: { status: 409, when: "Only a dead or cancelled task can be retried." },
  gone: {
    status: 410,
    when: "The key or id belongs to a removed task, or the log entry is compacted.",
  },
  body_too_large: {
    status: 413,
    when: "The body exceeds `limits.bodyBytes`, or `batchBodyBytes` for a batch.",
  },
  unsupported_media_type: { status: 415, when: "The content type is not UTF-8 JSON." },
  invalid_field: { status: 422, when: "A field is missing, unknown or out of range." },
  key_reused: {
    status: 422,
    when: "The `Idempotency-Key` was already used with a different body.",
  },
  unknown_type: { status: 422, when: "No worker has declared this type." },
  invalid_cursor: { status: 422, when: "The cursor is invalid." },
  too_many_items: {
    status: 422,
    when: "A batch, or a task's events, would exceed the limit; nothing was accepted.",
  },
  rate_limited: {
    status: 429,
    when: "The caller exceeded `access.callsPerSecond` or sent too many invalid tokens.",
  },
  internal: { status: 500, when: "Internal error; see the log." },
  no_leader: { status: 503, when: "No leader with a quorum was found in time." },
  wrong_node: { status: 503, when: "The nodes known to the gateway belong to another mesh." },
  no_node: { status: 503, when: "No node could be reached." },
  outcome_unknown: {
    status: 503,
    when: "The response was lost; the call may or may not have taken effect.",
  },
  expired: {
    status: 503,
    when: "The call arrived after its expiry (in log time) and had no effect.",
  },
  overloaded: { status: 503, when: "A capacity limit was reached." },
  redis_unavailable: { status: 503, when: "The call requires Redis, which is unavailable." },
  not_upgraded: {
    status: 503,
    when: "A node of an earlier release does not support this call or field.",
  },
  not_ready: { status: 503, when: "The gateway has no leader yet, or the node is not ready." },
  stopping: { status: 503, when: "The gateway is shutting down; use another one." },
} as const satisfies Readonly<Record<string, DescribedError>>;

export type ErrorCode = keyof typeof ERRORS;

const COMMON_ERRORS: readonly ErrorCode[] = [
  "malformed_request",
  "unauthenticated",
  "forbidden",
  "invalid_field",
  "rate_limited",
  "internal",
];
/** For every method except GET, because those may have a body. */
const WRITE_ERRORS: readonly ErrorCode[] = [
  "read_only",
  "malformed_json",
  "body_too_large",
  "unsupported_media_type",
  "overloaded",
];
const MESH_ERRORS: readonly ErrorCode[] = [
  "no_leader",
  "wrong_node",
  "no_node",
  "not_upgraded",
  "overloaded",
  "redis_unavailable",
  "stopping",
];
const MUTATION_ERRORS: readonly ErrorCode[] = ["key_reused", "outcome_unknown", "expired"];

/** Every error code that a call can return, sorted by status. */
export function errorsOf(
  method: string,
  {
    local,
    changes,
    errors = [],
  }: { local?: true; changes?: boolean; errors?: readonly ErrorCode[] },
): readonly ErrorCode[] {
  const codes = new Set([
    ...errors,
    ...COMMON_ERRORS,
    ...(method === "GET" ? [] : WRITE_ERRORS),
    ...(local === true ? [] : MESH_ERRORS),
    ...(changes === true ? MUTATION_ERRORS : []),
  ]);
  return [...codes].sort((a, b) => ERRORS[a].status - ERRORS[b].status);
}
