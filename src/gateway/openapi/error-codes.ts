// Every code that a problem of the gateway can have, with its status and when it comes. docs/reference/http-api.md has the
// same ones, which a test holds.

interface DescribedError {
  readonly status: number;
  readonly when: string;
}

export const ERRORS = {
  malformed_json: { status: 400, when: "The body is empty, no JSON, or not in UTF-8." },
  malformed_request: { status: 400, when: "The request itself is broken." },
  unauthenticated: { status: 401, when: "The call takes a token, or a certificate: see Access." },
  forbidden: { status: 403, when: "The caller is known, and has not the role for this." },
  chaos_disabled: { status: 403, when: "`chaos.enabled` is false." },
  read_only: { status: 403, when: "This gateway only shows the mesh (`gateway.readOnly`)." },
  not_found: { status: 404, when: "Nothing has this id or name." },
  unknown_route: { status: 404, when: "There is no such path." },
  method_not_allowed: { status: 405, when: "The path knows other methods: `Allow` names them." },
  already_ended: { status: 409, when: "Only a task that has not ended can be cancelled." },
  last_worker: { status: 409, when: "The last node that takes work cannot be drained." },
  not_running: { status: 409, when: "Only the process of a node that runs can be frozen." },
  not_supervised: { status: 409, when: "The gateway was not started by `taskmesh up`." },
  not_retryable: { status: 409, when: "Only a dead or cancelled task can be run again." },
  gone: { status: 410, when: "The key, or the id, is that of a task that was removed." },
  body_too_large: { status: 413, when: "Over `limits.bodyBytes`; for a batch `batchBodyBytes`." },
  unsupported_media_type: { status: 415, when: "The body is not announced as JSON in UTF-8." },
  invalid_field: { status: 422, when: "A field is missing, unknown or out of bounds." },
  key_reused: { status: 422, when: "The `Idempotency-Key` came with another body before." },
  unknown_type: { status: 422, when: "No worker has declared this type." },
  invalid_cursor: { status: 422, when: "The cursor is none." },
  too_many_items: { status: 422, when: "A batch over its limit; nothing was kept." },
  rate_limited: {
    status: 429,
    when: "More calls than `access.callsPerSecond` of one caller, or many wrong tokens.",
  },
  internal: { status: 500, when: "A fault of ours; the log says what." },
  no_leader: { status: 503, when: "No leader with a quorum was found in time." },
  wrong_node: { status: 503, when: "The nodes that the gateway knows are of another mesh." },
  no_node: { status: 503, when: "No node could be reached." },
  outcome_unknown: { status: 503, when: "The answer was lost: it may or may not have been done." },
  expired: { status: 503, when: "The call came after its expiry by log time, and does nothing." },
  overloaded: { status: 503, when: "Work under way has reached its bound." },
  redis_unavailable: { status: 503, when: "This call needs Redis, and it does not answer." },
  not_upgraded: { status: 503, when: "A node of an older release would lose this field." },
  not_ready: { status: 503, when: "The gateway has no leader yet, or the node is not ready." },
  stopping: { status: 503, when: "The gateway is being stopped: ask another." },
} as const satisfies Readonly<Record<string, DescribedError>>;

export type ErrorCode = keyof typeof ERRORS;
