// Runs leader-only operations, locally if this node leads and otherwise by calling the leader. Retries only if
// that cannot do the work twice.
import { Metadata } from "@grpc/grpc-js";

import { QueueError } from "../../../contract/errors.js";
import {
  type CallFailure,
  failureOf,
  type RepeatEffect,
} from "../../../rpc/transport/call-outcome.js";
import { retryCall } from "../../../rpc/calls/retry.js";
import type { ClientPool } from "../../../rpc/transport/client-pool.js";
import {
  findLeader,
  noLeaderError,
  hopsOf,
  type LeaderOperation,
  LeaderCaller,
} from "./leader-caller.js";
import {
  DEFAULT_LEADER_WAIT_MS,
  FORWARDED_LEADER_WAIT_MS,
  LEADER_WAIT_SHARE,
  MAX_FORWARD_HOPS,
  MAX_LEADER_CALLS,
  MAX_RESENDS,
} from "../../../rpc/transport/fixed-limits.js";
import { OutageClock } from "../../../rpc/transport/outage-clock.js";
import { queueErrorFrom } from "../../../rpc/transport/status.js";
import type { LeadershipView } from "../handlers.js";
import { type CallContext, timeLeftMs } from "../server/unary-call.js";

const OVERLOADED_RETRY_AFTER_MS = 500;
const OUTCOME_UNKNOWN_RETRY_AFTER_MS = 500;

export interface ForwarderOptions {
  readonly leadership: LeadershipView;
  readonly clients: ClientPool;
  /** How long a call waits for a leader unless its deadline is earlier; default 2 s. */
  readonly leaderWaitMs?: number;
  /** Log time as this node knows it, in milliseconds since the epoch. Default: the local clock. */
  readonly now?: () => number;
  /** While it waits for Redis, a call is resent however often Redis or a new leader interrupts it. */
  readonly outage?: OutageClock | undefined;
}

export class Forwarder {
  readonly #leadership: LeadershipView;
  readonly #caller: LeaderCaller;
  readonly #leaderWaitMs: number;
  readonly #now: () => number;
  readonly #outage: OutageClock;
  #inFlight = 0;

  constructor(options: ForwarderOptions) {
    this.#now = options.now ?? Date.now;
    this.#outage = options.outage ?? OutageClock.FIXED;
    this.#leadership = options.leadership;
    this.#leaderWaitMs = options.leaderWaitMs ?? DEFAULT_LEADER_WAIT_MS;
    this.#caller = new LeaderCaller({ ...options, connectTimeoutMs: this.#leaderWaitMs });
  }

  /**
   * Runs `operation` on the leader. Throws the leader's error, or a QueueError:
   * - "no_leader" if no leader was found and nothing was done
   * - "outcome_unknown" if the operation may have taken effect
   * - "not_leader" if another node forwarded the call here by mistake
   * - "overloaded"
   */
  async run<Request, Response>(
    operation: LeaderOperation<Request, Response>,
    context: CallContext,
  ): Promise<Response> {
    if (this.#inFlight >= MAX_LEADER_CALLS) {
      throw new QueueError("overloaded", "too many calls to the leader are in flight", {
        retryAfterMs: OVERLOADED_RETRY_AFTER_MS,
      });
    }
    this.#inFlight += 1;
    try {
      const hops = hopsOf(context.metadata);
      return hops === 0
        ? await this.#runWithRetries(operation, context)
        : await this.#runOnce(operation, context, hops);
    } finally {
      this.#inFlight -= 1;
    }
  }

  /**
   * Sends a change whose expiry is set here, and resends it once if it is rejected for that expiry. A restarted
   * node knows log time only from its last entry, until a new one arrives.
   * @param send receives log time, in milliseconds since the epoch
   */
  async withLogTime<T>(send: (nowMs: number) => Promise<T>): Promise<T> {
    try {
      return await send(this.#now());
    } catch (error) {
      const nowMs = error instanceof QueueError ? error.logTimeMs : undefined;
      if (nowMs === undefined) throw error;
      return send(nowMs);
    }
  }

  /** For a call directly from a client: waits for a leader, and follows leader changes. */
  async #runWithRetries<Request, Response>(
    operation: LeaderOperation<Request, Response>,
    context: CallContext,
  ): Promise<Response> {
    const { request, forResend, repeat } = operation;
    // Use the monotonic clock, because the wall clock may be adjusted while the call waits.
    const deadlineMs = performance.now() + timeLeftMs(context);
    const retryForMs = (): number =>
      Math.min(this.#leaderWaitMs, (deadlineMs - performance.now()) * LEADER_WAIT_SHARE);
    const outcome = await retryCall({
      repeat,
      retryForMs,
      outage: this.#outage,
      maxResends: () => (this.#outage.isWaiting ? Infinity : MAX_RESENDS),
      isFinal: (failure) => context.signal.aborted || retryForMs() <= 0 || foundNoLeader(failure),
      attempt: async ({ remainingMs, lostResponses }) => {
        const waitMs = this.#outage.isWaiting ? retryForMs() : remainingMs;
        const leader = await findLeader(this.#leadership, waitMs, context.signal).catch(failureOf);
        if ("error" in leader) return leader;
        const outgoing = lostResponses > 0 ? (forResend?.(request) ?? request) : request;
        return this.#caller.run(operation, outgoing, leader, context, 0);
      },
    });
    switch (outcome.kind) {
      case "answered":
        return outcome.response;
      case "refused":
        throw rejectionError(outcome);
      case "unknown":
        throw lostResponseError(repeat, outcome.error);
      case "gave-up":
        throw noLeaderError(outcome.last.error);
    }
  }

  /** For a forwarded call. The forwarding node does the retrying. */
  async #runOnce<Request, Response>(
    operation: LeaderOperation<Request, Response>,
    context: CallContext,
    hops: number,
  ): Promise<Response> {
    // A newly elected node can receive calls before it is ready to serve them.
    const waitMs = Math.min(this.#leaderWaitMs, FORWARDED_LEADER_WAIT_MS);
    const leader = await findLeader(this.#leadership, waitMs, context.signal).catch(
      (error: unknown) => {
        throw notLeaderError(error);
      },
    );
    if (leader.kind === "other" && hops >= MAX_FORWARD_HOPS) throw notLeaderError();
    const outcome = await this.#caller.run(operation, operation.request, leader, context, hops);
    switch (outcome.kind) {
      case "answered":
        return outcome.response;
      case "refused":
        throw rejectionError(outcome);
      case "lost":
        throw lostResponseError(operation.repeat, outcome.error);
      case "not-done":
        throw outcome.problem?.code === "no_leader"
          ? rejectionError(outcome)
          : notLeaderError(outcome.error);
    }
  }
}

/** A context for a call that is never cancelled, such as one shared by several callers. */
export function detachedContext(deadlineMs: number): CallContext {
  return { signal: new AbortController().signal, deadlineMs, metadata: new Metadata() };
}

function foundNoLeader(failure: CallFailure): boolean {
  return failure.kind === "not-done" && failure.problem?.code === "no_leader";
}

/** Reconstructs the error with which the node rejected the call. */
function rejectionError({
  problem,
  error,
}: Extract<CallFailure, { readonly problem: unknown }>): unknown {
  if (error instanceof QueueError || problem === undefined) return error;
  return queueErrorFrom(problem) ?? error;
}

function lostResponseError(repeat: RepeatEffect, cause: unknown): QueueError {
  if (repeat === "none") return noLeaderError(cause);
  return new QueueError("outcome_unknown", "the leader's response was lost", {
    retryAfterMs: OUTCOME_UNKNOWN_RETRY_AFTER_MS,
    cause,
  });
}

function notLeaderError(cause?: unknown): QueueError {
  return new QueueError("not_leader", "this node is not the leader", { cause });
}
