// The timing constants that make crash detection safe. They are part of the worker protocol. Each pair leaves a
// margin between what a worker assumes and what the mesh does (docs/internals/workers.md).

/** The number of nodes to which a worker holds a presence stream. */
export const WITNESS_COUNT = 3;

export const PING_INTERVAL_MS = 1_000;
/**
 * If a stream was silent for longer than this, its close is not evidence of a crash, because a timeout may have
 * closed it. This must be less than the HTTP/2 ping timeout of the gRPC server.
 */
export const HEALTHY_MS = 3_000;

/** A worker relies on an open stream for this long after it sent a ping that the witness attested. */
export const COVER_MS = 8_000;
/** The witness reports the worker as present for this long, which exceeds `COVER_MS`. */
export const ATTESTATION_MS = 10_000;

/** How the worker and the leader act on a closed stream. */
export interface Grace {
  /** A witness reports the close for at most this long, and never beyond the worker's exposure. */
  readonly reportMs: number;
  /** The worker expects that report for this long, which exceeds `reportMs`. */
  readonly exposureMs: number;
  /** An exposed worker that has had no cover for this long aborts its tasks. */
  readonly reconnectMs: number;
  /** The leader waits this long before it releases the tasks, which exceeds `reconnectMs`. */
  readonly releaseMs: number;
}

/** The grace period of an external worker's direct stream. */
export const SHORT_GRACE: Grace = {
  reportMs: 5_000,
  exposureMs: 6_000,
  reconnectMs: 600,
  releaseMs: 900,
};
/**
 * The grace period of a node's stream, and of a stream through a proxy, which may be restarting. `releaseMs`
 * must not exceed the `reportMs` of `SHORT_GRACE`: after that time, the witnesses of direct streams no longer
 * report the cover that they gave.
 */
export const LONG_GRACE: Grace = {
  reportMs: 9_000,
  exposureMs: 10_000,
  reconnectMs: 4_500,
  releaseMs: 5_000,
};
/** A node's port must reject connections for this long, which outlasts an error cached by gRPC. */
export const NODE_GRACE_MS = 300;

/** A node attests to workers' presence for this long after it last renewed its own lease. */
export const WITNESS_CONTACT_MS = 15_000;
/** The leader stops querying a silent node once all the cover that it gave has expired. */
export const IGNORE_WITNESS_MS = 30_000;
