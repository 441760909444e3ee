// The times that make crash detection safe. They are part of the worker protocol, and each pair leaves a
// margin between what a worker assumes and what the mesh does (decision 22).

/** Nodes to which a worker holds a presence stream. */
export const WITNESSES = 3;

export const PING_EVERY_MS = 1_000;
/**
 * A stream that was silent for longer proves nothing by closing: a timeout may have closed it. This must
 * be less than the HTTP/2 ping timeout of the gRPC server.
 */
export const HEALTHY_MS = 3_000;

/** A worker relies on an open stream for this long after it sent a ping that the witness vouched for. */
export const COVER_MS = 8_000;
/** The witness reports the worker as present for longer. */
export const VOUCH_MS = 10_000;

/** A witness reports a closed stream for at most this long, and never beyond the worker's exposure. */
export const TESTIMONY_MS = 5_000;
/** The worker expects that report for longer. */
export const EXPOSURE_MS = 6_000;

/** An exposed worker that has had no cover for this long aborts its tasks. */
export const RECONNECT_MS = 600;
/** The leader waits for longer before it releases them. */
export const WORKER_GRACE_MS = 900;
/** A node's port must reject connections for this long, which outlasts an error cached by gRPC. */
export const NODE_GRACE_MS = 300;

/** A node vouches for workers for this long after it last renewed its own lease. */
export const WITNESS_CONTACT_MS = 15_000;
/** The leader stops asking a silent node once all the cover that it gave has expired. */
export const IGNORE_WITNESS_MS = 30_000;
