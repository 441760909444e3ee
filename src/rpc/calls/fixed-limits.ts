// Bounds of calls to the mesh from outside, in one place.

/** The shortest time that a call may wait to be sent before it is rejected as "overloaded". */
export const CREDIT_WAIT_MS = 3_000;
/** Reads that one caller has in flight, and separately its listings and searches. */
export const MAX_READS_IN_FLIGHT = 128;
export const MAX_SCANS_IN_FLIGHT = 16;

/** Deadline of a submission's first attempt if the mesh has no streams. It doubles with each. */
export const SUBMIT_TRY_MS = 1_500;
/** Deadline of another call's try. */
export const CALL_TRY_MS = 2_000;
/** Longest deadline of a try that is made again. */
export const MAX_TRY_MS = 10_000;
/** How much longer than its `wait` a read's try may take. */
export const WAIT_SLACK_MS = 2_000;
/** A node that is not connected by then is passed over for another. */
export const CONNECT_MS = 500;
/**
 * How often a node is asked whether it lives while calls to it are under way: what waits at one that stands
 * still moves on this much, and the time to answer, later.
 */
export const NODE_PING_MS = 1_000;

export const BACKOFF_MIN_MS = 25;
export const BACKOFF_MAX_MS = 100;

/** Wait before a watch whose node went away is begun anew with another. */
export const WATCH_RETRY_MS = 100;

/** How often the leader is looked for although calls succeed: one that handed leadership over goes
 * on answering, at the price of a hop. */
export const LEADER_REFRESH_MS = 2_000;
/** While a streamed call is unanswered, the leader is looked for this often. */
export const SLOW_CALL_MS = 750;
/** Deadline of one look for the leader. */
export const LEADER_LOOK_MS = 500;
/** Nodes asked in one look. */
export const LEADER_LOOK_PEERS = 5;
/** How long a node that did not answer is passed over for reads, where another one may. */
export const AVOID_MS = 2_000;
/** Addresses that are remembered. */
export const MAX_PEERS = 64;

/** How long a health check looks for a leader. */
export const HEALTH_RETRY_MS = 500;
export const HEALTH_TRY_MS = 1_000;
/** Retry-After where the node named no time. */
export const DEFAULT_RETRY_AFTER_MS = 1_000;
/** Submissions whose log index is remembered, so that a read that follows sees them. */
export const MAX_RECENT_SUBMISSIONS = 20_000;
