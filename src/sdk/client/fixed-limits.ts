// Client limits and timeouts.

/** Timeout of a call whose caller sets none. */
export const DEFAULT_TIMEOUT_MS = 10_000;
/** The part of the timeout reserved for the last attempt, so that it can report why no node responded. */
export const LAST_ATTEMPT_MS = 2_000;
/** Maximum timeout, which is the limit of a Node.js timer. */
export const MAX_TIMEOUT_MS = 2_147_483_647;
/**
 * Maximum calls in flight, including submissions and waits for results. Further calls fail with `overloaded`.
 */
export const MAX_OPEN_CALLS = 50_000;
/** Maximum tasks of `submitMany` in flight at a time. */
export const MAX_SUBMIT_BATCH = 5_000;
/** How long one read waits for a task to finish before it is reissued. */
export const LONG_POLL_MS = 20_000;
/** Delay between reads if the nodes do not let a read wait. */
export const POLL_MS = 250;
/** Page size for tasks, queues and schedules. */
export const PAGE_ITEMS = 100;
/** Timeout for discovering nodes through a gateway or the registry. */
export const LOOKUP_TIMEOUT_MS = 2_000;
/** Minimum delay between lookups. */
export const MIN_LOOKUP_INTERVAL_MS = 500;
