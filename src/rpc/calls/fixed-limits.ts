// Limits and timeouts for client calls to the mesh.

/** Minimum time that a call is allowed to wait for sending before it is rejected as "overloaded". */
export const CREDIT_WAIT_MS = 3_000;
/** Maximum concurrent calls of one read operation per caller, and of one that lists or searches. */
export const MAX_READS_IN_FLIGHT = 128;
export const MAX_SCANS_IN_FLIGHT = 16;
/** Maximum concurrent calls of any other operation per caller. Submissions and steps have credit instead. */
export const MAX_WRITES_IN_FLIGHT = 256;
/** Maximum waits for a task that each have a call of their own. Further ones share a watch. */
export const MAX_LONG_POLLS = 500;

/** Minimum timeout of a submission's attempt. */
export const SUBMIT_ATTEMPT_TIMEOUT_MS = 1_500;
/** Timeout of an attempt of any other call. */
export const CALL_ATTEMPT_TIMEOUT_MS = 2_000;
/** Maximum timeout of a retry. */
export const MAX_ATTEMPT_TIMEOUT_MS = 10_000;
/** How much longer than its `wait` a read attempt may take. */
export const WAIT_SLACK_MS = 2_000;
/** Time to connect to a node before trying another. */
export const CONNECT_TIMEOUT_MS = 500;
/**
 * Ping interval while calls to a node are in flight. Calls at a stalled node fail over after this interval plus
 * the ping timeout.
 */
export const NODE_PING_MS = 1_000;

export const BACKOFF_MIN_MS = 25;
export const BACKOFF_MAX_MS = 100;

/** Delay before a watch resumes at another node after its node becomes unavailable. */
export const WATCH_RETRY_MS = 100;

/**
 * How often to refresh the leader even if calls succeed. A former leader keeps serving calls, but with an extra
 * hop.
 */
export const LEADER_REFRESH_MS = 2_000;
/** After this long without a call or a change of the members, a client refreshes only this often. */
export const IDLE_REFRESH_MS = 10_000;
/** Leader lookup interval while a streamed call awaits its response. */
export const SLOW_CALL_MS = 750;
/** Timeout of one leader lookup. */
export const LEADER_LOOKUP_TIMEOUT_MS = 500;
/** Number of nodes queried in one lookup. */
export const LEADER_LOOKUP_PEERS = 5;
/** How long reads avoid an unresponsive node, if another is available. */
export const AVOID_MS = 2_000;
/** Maximum number of remembered addresses. */
export const MAX_PEERS = 64;

/** How long a health check looks for a leader. */
export const HEALTH_RETRY_MS = 500;
export const HEALTH_ATTEMPT_TIMEOUT_MS = 1_000;
/** Retry-After if the node specified none. */
export const DEFAULT_RETRY_AFTER_MS = 1_000;
/** Number of submissions whose log index is remembered for read-your-writes consistency. */
export const MAX_RECENT_SUBMISSIONS = 20_000;
