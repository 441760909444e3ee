// Watches task changes through any available node. After a node fails, the watch resumes at another after the
// last delivered change, so none is missed or repeated.
import type { ClientReadableStream } from "@grpc/grpc-js";
import { setTimeout as sleep } from "node:timers/promises";
import { waitForConnection, type PeerPool, type PeerClients } from "../transport/client-pool.js";
import { failureOf } from "../transport/call-outcome.js";
import { isServiceError, oldestIndexOf, problemOf } from "../transport/status.js";
import { isAborted } from "../transport/is-aborted.js";
import type { WatchTasksRequest, WatchTasksResponse } from "../../gen/mesh/v1/task_service.js";
import { messagesOf } from "./responses.js";
import type { LeaderTracker } from "./leader-tracker.js";
import { CONNECT_TIMEOUT_MS, WATCH_RETRY_MS } from "./fixed-limits.js";
import { MeshRejection, unavailable } from "./mesh-rejection.js";
import { type Peers, withHint } from "./peers.js";

/** A position in the log: change number `position` of entry `index`, as in WatchTasks. */
export interface WatchPosition {
  readonly index: number;
  readonly position: number;
}

const HOLD_INTERVAL_MS = 3_600_000;
const EVENT_ID = /^(\d{1,15})(?:-(\d{1,9}))?$/;

/**
 * Returns the position at which to resume after the event `id`, which is either a change (`<index>-<position>`)
 * or a whole entry (`<index>`). Undefined if the ID is invalid.
 */
export function positionAfter(id: string): WatchPosition | undefined {
  const match = EVENT_ID.exec(id);
  if (match === null) return undefined;
  const [, index, position] = match;
  return position === undefined
    ? { index: Number(index) + 1, position: 0 }
    : { index: Number(index), position: Number(position) + 1 };
}

export interface WatchRequest {
  /** IDs to watch. Empty means all. */
  readonly ids: readonly string[];
  /** Only tasks of this type. Empty means any. */
  readonly type: string;
  /** Only tasks of this queue. Empty means any. */
  readonly queue: string;
  /** Only tasks of these queues. */
  readonly queues?: WatchTasksRequest["queues"];
  /** The first change to send. Undefined means from now on. */
  readonly from: WatchPosition | undefined;
  /** Also send queue notices. */
  readonly notices?: boolean;
}

export type WatchStep =
  /** `next` is the position at which to resume after `changes`, which may be empty. */
  | {
      readonly kind: "changes";
      readonly changes: readonly WatchTasksResponse[];
      readonly next: WatchPosition;
    }
  /** The requested changes are no longer retained. The watch continues at `next`. */
  | { readonly kind: "reset"; readonly next: WatchPosition };

export interface WatchDeps {
  readonly pool: PeerPool;
  readonly peers: Peers;
  readonly leaders: LeaderTracker;
  /** How long a call looks for a node that can serve it. */
  readonly retryForMs: number;
}

/**
 * Yields changes in log order until `signal` is aborted. The first step arrives once a node serves the watch.
 * @throws MeshRejection if no node serves it within `retryForMs` of the start, or if a node rejects the request.
 *   It has the node's own problem, if any responded.
 */
export async function* watchTasks(
  { pool, peers, leaders, retryForMs }: WatchDeps,
  { from: start, ...filter }: WatchRequest,
  signal: AbortSignal,
): AsyncIterable<WatchStep> {
  let next = start;
  let hasStarted = false;
  /** The latest reason that a node gave. It says more than a later node that is down. */
  let rejection: MeshRejection | undefined;
  const startedAtMs = performance.now();
  const open = (peer: PeerClients) =>
    peer.tasks.watchTasks({
      ...filter,
      ids: [...filter.ids],
      fromIndex: next?.index,
      fromPosition: next?.position ?? 0,
      batched: true,
    });
  while (!signal.aborted) {
    if (leaders.leader === undefined) await leaders.lookUp();
    const address = peers.pickForReads(leaders.leader) ?? "";
    try {
      if (address === "") throw new Error("no node is known");
      for await (const { changes, index, position } of streamFrom(pool, address, open, signal)) {
        hasStarted = true;
        next = { index, position };
        yield { kind: "changes", changes, next };
      }
      throw new Error("the node ended the watch");
    } catch (error) {
      const oldestIndex = oldestIndexOf(error);
      // A watch from now on has missed nothing, so a node that lacks its first events is only behind.
      if (oldestIndex !== undefined && next !== undefined) {
        hasStarted = true;
        next = { index: oldestIndex, position: 0 };
        yield { kind: "reset", next };
        continue;
      }
      const failure = isServiceError(error) ? failureOf(error) : undefined;
      const problem = failure?.kind === "refused" ? failure.problem : problemOf(error);
      if (problem !== undefined) rejection = new MeshRejection(problem, error);
      const isClientError =
        problem !== undefined && problem.httpStatus < 500 && oldestIndex === undefined;
      if (isClientError && !isAborted(signal)) throw new MeshRejection(problem, error);
      peers.avoid(address);
      leaders.invalidate(address);
      if (!hasStarted && leaders.outage.leftMs(startedAtMs, retryForMs) <= 0) {
        const message = withHint("no node of the mesh could be reached in time", peers.hint);
        throw rejection ?? unavailable("no_node", message, error);
      }
      await sleep(WATCH_RETRY_MS, undefined, { signal }).catch(() => undefined);
    }
  }
}

/** Connects to a node and yields the messages of one call. An abort or an early exit cancels the call. */
export async function* streamFrom<T>(
  pool: PeerPool,
  address: string,
  open: (peer: PeerClients) => ClientReadableStream<T>,
  signal: AbortSignal,
): AsyncIterable<T> {
  const peer = pool.clientsFor(address);
  if (!(await waitForConnection(peer, Date.now() + CONNECT_TIMEOUT_MS))) {
    throw new Error(`no connection to ${address}`);
  }
  signal.throwIfAborted();
  const call = open(peer);
  // A connection that the node has dropped can stop keeping the process alive before its calls fail.
  // The process must not exit before the keepalive notices.
  const hold = setInterval(() => undefined, HOLD_INTERVAL_MS);
  const cancel = (): void => {
    clearInterval(hold);
    call.cancel();
  };
  signal.addEventListener("abort", cancel, { once: true });
  try {
    for await (const message of messagesOf(call)) {
      hold.unref();
      yield message;
      hold.ref();
    }
  } finally {
    signal.removeEventListener("abort", cancel);
    cancel();
  }
}
