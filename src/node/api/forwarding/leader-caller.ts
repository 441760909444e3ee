// Makes one attempt at a leader-only operation, locally or by calling the leader. A remote call is abandoned as
// soon as another leader is known.
import { Metadata } from "@grpc/grpc-js";
import { QueueError } from "../../../contract/errors.js";
import {
  type CallOutcome,
  failureOf,
  type RepeatEffect,
} from "../../../rpc/transport/call-outcome.js";
import {
  type ClientPool,
  waitForConnection,
  type PeerClients,
} from "../../../rpc/transport/client-pool.js";
import { MAX_FORWARD_HOPS } from "../../../rpc/transport/fixed-limits.js";
import { type UnaryResult, callUnary, type PeerStub } from "../../../rpc/transport/unary-client.js";
import { type CallContext, timeLeftMs } from "../server/unary-call.js";
import type { LeadershipView, Leadership } from "../handlers.js";

/** The number of times that a call has been forwarded. Absent on a client's call. */
export const FORWARDED_METADATA_KEY = "taskmesh-forwarded";

export interface LeaderOperation<Request, Response> {
  readonly request: Request;
  /** Adapts the request for a resend that may be a duplicate. Default: unchanged. */
  readonly forResend?: (request: Request) => Request;
  readonly repeat: RepeatEffect;
  readonly local: (request: Request) => Promise<Response>;
  readonly stub: PeerStub<Request, Response>;
}

export interface LeaderCallerOptions {
  readonly leadership: LeadershipView;
  readonly clients: ClientPool;
  /** Timeout for connecting to the leader. */
  readonly connectTimeoutMs: number;
}

export class LeaderCaller {
  readonly #options: LeaderCallerOptions;

  constructor(options: LeaderCallerOptions) {
    this.#options = options;
  }

  /** Never rejects. @param hops the number of times that the call has been forwarded */
  async run<Request, Response>(
    operation: LeaderOperation<Request, Response>,
    request: Request,
    leader: KnownLeader,
    context: CallContext,
    hops: number,
  ): Promise<CallOutcome<Response>> {
    try {
      if (leader.kind === "self") {
        return { kind: "answered", response: await operation.local(request) };
      }
      const deadlineMs = Date.now() + timeLeftMs(context);
      const peer = this.#options.clients.clientsFor(leader.address);
      if (!(await this.#waitForConnection(peer, leader, deadlineMs))) {
        const error = new Error(`no connection to ${leader.address}`);
        return { kind: "not-done", problem: undefined, error };
      }
      const metadata = new Metadata();
      metadata.set(FORWARDED_METADATA_KEY, String(hops + 1));
      const callContext = { deadlineMs, metadata, signal: context.signal };
      const result = await this.#call(operation, request, leader, peer, callContext);
      if (result.error === null) return { kind: "answered", response: result.response };
      const failure = failureOf(result.error);
      const isNotLeader = failure.kind === "not-done" && failure.problem?.code === "not_leader";
      if (isNotLeader) this.#options.clients.discard(leader.address);
      return failure;
    } catch (error) {
      return failureOf(error);
    }
  }

  async #call<Request, Response>(
    { stub }: LeaderOperation<Request, Response>,
    request: Request,
    leader: KnownLeader,
    peer: PeerClients,
    callContext: CallContext,
  ): Promise<UnaryResult<Response>> {
    const { leadership } = this.#options;
    const controller = new AbortController();
    const abort = (): void => {
      controller.abort();
    };
    // A stalled leader would not respond before the deadline, so switch to the new one.
    const unsubscribe = leadership.onChange(() => {
      const isKnown = leadership.leadership().kind !== "unknown";
      if (isKnown && hasLeaderChanged(leadership, leader)) abort();
    });
    callContext.signal.addEventListener("abort", abort);
    if (callContext.signal.aborted) abort();
    try {
      return await callUnary(stub(peer), request, { ...callContext, signal: controller.signal });
    } finally {
      unsubscribe();
      callContext.signal.removeEventListener("abort", abort);
    }
  }

  /** Waits for a connection to the leader. Resolves to false on timeout, or as soon as the leader changes. */
  async #waitForConnection(
    peer: PeerClients,
    leader: KnownLeader,
    deadlineMs: number,
  ): Promise<boolean> {
    const { leadership, connectTimeoutMs } = this.#options;
    const connectDeadlineMs = Math.min(deadlineMs, Date.now() + connectTimeoutMs);
    let unsubscribe: (() => void) | undefined;
    return new Promise<boolean>((resolve, reject) => {
      unsubscribe = leadership.onChange(() => {
        if (hasLeaderChanged(leadership, leader)) resolve(false);
      });
      waitForConnection(peer, connectDeadlineMs).then(resolve, reject);
    }).finally(unsubscribe);
  }
}

/** The number of times that the call has been forwarded. */
export function hopsOf(metadata: Metadata): number {
  const [value] = metadata.get(FORWARDED_METADATA_KEY);
  if (value === undefined) return 0;
  const hops = Number(value);
  return Number.isInteger(hops) && hops > 0 ? hops : MAX_FORWARD_HOPS;
}

export type KnownLeader = Exclude<Leadership, { kind: "unknown" }>;

/** When a caller that found no leader should try again. */
const NO_LEADER_RETRY_AFTER_MS = 1_000;

export const noLeaderError = (cause?: unknown): QueueError =>
  new QueueError("no_leader", "no leader with a quorum was found in time", {
    retryAfterMs: NO_LEADER_RETRY_AFTER_MS,
    cause,
  });

/** Returns immediately if a leader is known. Throws QueueError "no_leader" after `waitMs`. */
export async function findLeader(
  view: LeadershipView,
  waitMs: number,
  signal: AbortSignal,
): Promise<KnownLeader> {
  const deadlineMs = performance.now() + waitMs;
  for (;;) {
    const leadership = view.leadership();
    if (leadership.kind !== "unknown") return leadership;
    const remainingMs = deadlineMs - performance.now();
    if (remainingMs <= 0 || signal.aborted) throw noLeaderError();
    await waitForLeadershipChange(view, remainingMs, signal);
  }
}

/** Resolves at the next change of leadership, after `waitMs`, or when `signal` is aborted. */
function waitForLeadershipChange(
  view: LeadershipView,
  waitMs: number,
  signal: AbortSignal,
): Promise<void> {
  return new Promise((resolve) => {
    const finish = (): void => {
      clearTimeout(timer);
      unsubscribe();
      signal.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, waitMs);
    const unsubscribe = view.onChange(finish);
    signal.addEventListener("abort", finish);
  });
}

/** Whether the known leader is no longer `leader`. */
function hasLeaderChanged(view: LeadershipView, leader: KnownLeader): boolean {
  const current = view.leadership();
  if (current.kind !== leader.kind) return true;
  return current.kind === "other" && leader.kind === "other" && current.id !== leader.id;
}
