// Watches task changes through any available node. After a node fails, the watch resumes at another after the
// last delivered change, so none is missed or repeated.
import { setTimeout as sleep } from "node:timers/promises";
import { waitForConnection, type PeerPool } from "../transport/client-pool.js";
import { oldestIndexOf, problemOf } from "../transport/status.js";
import { isAborted } from "../transport/is-aborted.js";
import type { WatchTasksResponse } from "../../gen/mesh/v1/task_service.js";
import { messagesOf } from "./responses.js";
import type { LeaderTracker } from "./leader-tracker.js";
import { CONNECT_TIMEOUT_MS, WATCH_RETRY_MS } from "./fixed-limits.js";
import { MeshRejection, unavailable } from "./mesh-rejection.js";
import type { Peers } from "./peers.js";

/** A position in the log: change number `position` of entry `index`, as in WatchTasks. */
export interface WatchPosition {
  readonly index: number;
  readonly position: number;
}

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

export interface WatchLimits {
  readonly signal: AbortSignal;
  /** How long to look for a node initially, in milliseconds. */
  readonly retryForMs: number;
}

type StreamEnd =
  | { readonly kind: "lost"; readonly address: string; readonly error: unknown }
  | { readonly kind: "gone"; readonly oldestIndex: number };

export class TaskWatch {
  readonly #pool: PeerPool;
  readonly #peers: Peers;
  readonly #leaders: LeaderTracker;
  constructor(pool: PeerPool, peers: Peers, leaders: LeaderTracker) {
    this.#pool = pool;
    this.#peers = peers;
    this.#leaders = leaders;
  }

  /**
   * Yields changes in log order until `signal` is aborted. The first step arrives once a node serves the watch.
   * @throws MeshRejection if no node serves it within `retryForMs` of the start, or if a node rejects the request
   */
  async *follow(
    request: WatchRequest,
    { signal, retryForMs }: WatchLimits,
  ): AsyncIterable<WatchStep> {
    let { from } = request;
    let hasStarted = false;
    const deadlineMs = performance.now() + retryForMs;
    while (!signal.aborted) {
      const watch = this.#watchOneNode({ ...request, from }, signal);
      for (;;) {
        const { done, value } = await watch.next();
        if (!done) {
          hasStarted = true;
          from = value.next;
          yield value;
          continue;
        }
        if (value.kind === "lost") {
          this.#peers.avoid(value.address);
          this.#leaders.invalidate(value.address);
          if (!hasStarted && performance.now() >= deadlineMs) {
            throw unavailable(
              "no_node",
              "no node of the mesh could be reached in time",
              value.error,
            );
          }
          await sleep(WATCH_RETRY_MS, undefined, { signal }).catch(() => undefined);
        } else {
          from = { index: value.oldestIndex, position: 0 };
          hasStarted = true;
          yield { kind: "reset", next: from };
        }
        break;
      }
    }
  }

  /** Yields the changes from one node and returns why its stream ended. */
  async *#watchOneNode(
    request: WatchRequest,
    signal: AbortSignal,
  ): AsyncGenerator<Extract<WatchStep, { kind: "changes" }>, StreamEnd> {
    if (this.#leaders.leader === undefined) await this.#leaders.lookUp();
    const address = this.#peers.pickForReads(this.#leaders.leader);
    if (address === undefined) return connectionLost("", new Error("no node is known"));
    const peer = this.#pool.clientsFor(address);
    if (!(await waitForConnection(peer, Date.now() + CONNECT_TIMEOUT_MS))) {
      return connectionLost(address, new Error(`no connection to ${address}`));
    }
    if (signal.aborted) return connectionLost(address, signal.reason);
    const call = peer.tasks.watchTasks({
      ids: [...request.ids],
      type: request.type,
      queue: request.queue,
      fromIndex: request.from?.index,
      fromPosition: request.from?.position ?? 0,
      batched: true,
      notices: request.notices,
    });
    const cancel = (): void => call.cancel();
    signal.addEventListener("abort", cancel, { once: true });
    try {
      for await (const message of messagesOf(call)) {
        const { changes, index, position } = message;
        yield { kind: "changes", changes, next: { index, position } };
      }
      return connectionLost(address, new Error("the node ended the watch"));
    } catch (error) {
      const oldestIndex = oldestIndexOf(error);
      if (oldestIndex !== undefined) return { kind: "gone", oldestIndex };
      const problem = problemOf(error);
      const isClientError = problem !== undefined && problem.httpStatus < 500;
      if (isClientError && !isAborted(signal)) throw new MeshRejection(problem, error);
      return connectionLost(address, error);
    } finally {
      signal.removeEventListener("abort", cancel);
      call.cancel();
    }
  }
}

function connectionLost(address: string, error: unknown): StreamEnd {
  return { kind: "lost", address, error };
}
