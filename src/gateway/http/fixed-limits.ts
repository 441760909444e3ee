// The gateway's non-configurable limits.

/** Heartbeat interval of an event stream. */
export const EVENT_HEARTBEAT_MS = 15_000;

/** Maximum field errors listed in one response. */
export const MAX_LISTED_ERRORS = 20;
/** Largest array or object that is validated entry by entry. No field allows this many. */
export const MAX_VALIDATED_ENTRIES = 10_000;

/** Time limit for receiving a request, including its body. */
export const REQUEST_TIMEOUT_MS = 30_000;
/** How long a body waits for memory before the gateway returns 503. */
export const BODY_WAIT_MS = 10_000;
/** After `SLOW_BODY_BYTES`, a body must deliver `MIN_BODY_BYTES_PER_CHECK` every `BODY_CHECK_INTERVAL_MS`. */
export const SLOW_BODY_BYTES = 65_536;
export const MIN_BODY_BYTES_PER_CHECK = 81_920;
export const BODY_CHECK_INTERVAL_MS = 5_000;
/** A large response is aborted if its client reads nothing for this long. */
export const RESPONSE_STALL_MS = 30_000;
/** How long a client may read a response before it can be evicted to make room for others. */
export const RESPONSE_WAIT_LIMIT_MS = 5_000;

/** How long a stopping gateway lets requests finish. */
export const STOP_GRACE_MS = 4_000;
