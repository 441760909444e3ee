// Calls the mesh as a client: picks a node, fails over to another, and converts expiry times.
import type { EventEmitter } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import type { GetClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { PeerClients, PeerPool } from "../transport/client-pool.js";
import {
  type CallFailure,
  type CallOutcome,
  isUnreachable,
  reasonOf,
  type RepeatEffect,
} from "../transport/call-outcome.js";
import { type CallStream, RESPONSE_GRACE_MS, SILENT_STREAM } from "../transport/call-stream.js";
import { SLOWEST_BYTES_PER_MS } from "../transport/fixed-limits.js";
import { OutageClock } from "../transport/outage-clock.js";
import { type PeerStub, stubOf, tryPeer, type UnaryStub } from "../transport/unary-client.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import type { LeaderTracker } from "./leader-tracker.js";
import {
  CALL_ATTEMPT_TIMEOUT_MS,
  CONNECT_TIMEOUT_MS,
  MAX_ATTEMPT_TIMEOUT_MS,
} from "./fixed-limits.js";
import { meshTooOldMessage, MeshRejection, notAccepted, unavailable } from "./mesh-rejection.js";
import { type Peers, withHint } from "./peers.js";
import { type Attempts, retryCall } from "./retry.js";
import {
  type RequestOf,
  type ResponseOf,
  type RpcRow,
  RPCS,
  SERVICES,
  type UnaryName,
} from "../../contract/operations.js";
import { problemOf } from "../transport/status.js";
import { MINIMUM_VERSION } from "../../contract/input/mesh-versions.js";

/** Per-call limits that override the defaults. */
export interface CallLimits {
  /** How long new attempts may start, in milliseconds. */
  readonly retryForMs?: number;
  /** Aborts the call. */
  readonly signal?: AbortSignal | undefined;
  /**
   * For a write: called with "sent" when an attempt is sent, and with "returned" if that attempt is known to
   * have had no effect.
   */
  readonly onDelivery?: ((stage: "sent" | "returned") => void) | undefined;
  /** If set, the call waits for its turn for as long as earlier calls are being served, and reports that wait here. */
  readonly pauseTimeout?: ((until: Promise<unknown>) => void) | undefined;
  /** The size of a request that may take long to send. */
  readonly requestBytes?: number;
}

export interface MeshOperation<Request, Response> extends CallLimits {
  readonly stub: PeerStub<Request, Response>;
  /** The same call on a stream. */
  readonly stream?: (peer: PeerClients) => CallStream<Request, Response>;
  /**
   * Called immediately before each attempt is sent.
   * @param sentBefore whether an earlier attempt reached a node
   */
  readonly request: (sentBefore: boolean) => Request;
  /** Which node may serve the call. Default: the leader. */
  readonly target?: "leader" | "any";
  readonly repeat: RepeatEffect;
  /** Timeout of the first attempt. It doubles with each retry. Default: `CALL_ATTEMPT_TIMEOUT_MS`. */
  readonly tryMs?: number;
  /** Default: `MeshCaller.outage`. */
  readonly outage?: OutageClock;
}

/** Limits for one call, and overrides of the operation's entry in the contract table. */
export type CallOverrides<Request, Response> = CallLimits &
  Pick<MeshOperation<Request, Response>, "target" | "tryMs" | "stream">;

interface CallProgress {
  sentBefore: boolean;
  /** The last attempt was interrupted, perhaps because a proxy limits the size of a stream. */
  wasInterrupted: boolean;
}

/**
 * The time allowed for a response that has begun to arrive. It is enough for a full page of 8 MiB at 1 Mbit/s.
 */
const DOWNLOAD_TIMEOUT_MS = 70_000;

/** A call that is allowed more than this for its upload also watches for a new leader. */
const LONG_UPLOAD_MS = 1_000;
const VERSION_POLL_MS = 100;
const NO_LEADER = "no leader with a quorum was found in time";

const NO_NODE_KNOWN: CallFailure = { kind: "not-done", problem: undefined, error: undefined };

export class MeshCaller {
  readonly #pool: PeerPool;
  readonly #peers: Peers;
  readonly #leaders: LeaderTracker;
  readonly #retryForMs: number;
  /** How far log time is ahead of this process's clock, as learned from a rejection. */
  #logTimeAheadMs = 0;
  #lastResend: Promise<unknown> = Promise.resolve();

  constructor(
    pool: PeerPool,
    peers: Peers,
    leaders: LeaderTracker,
    /** Default time for a call to find a node that can serve it. */
    retryForMs: number,
  ) {
    this.#pool = pool;
    this.#peers = peers;
    this.#leaders = leaders;
    this.#retryForMs = retryForMs;
  }

  get outage(): OutageClock {
    return this.#leaders.outage;
  }

  /** Monitoring calls must report an outage instead of waiting for its end. */
  outageFor(name: UnaryName): OutageClock {
    return name in SERVICES.cluster ? OutageClock.FIXED : this.outage;
  }

  /**
   * Calls an operation as the contract table specifies. A write's expiry is given in this process's clock and
   * converted to log time here.
   * @throws MeshRejection as `call` does
   */
  invoke<Name extends UnaryName>(
    name: Name,
    request: RequestOf<Name>,
    overrides?: CallOverrides<RequestOf<Name>, ResponseOf<Name>>,
  ): Promise<ResponseOf<Name>> {
    const { runsOn, changes, tryMs = CALL_ATTEMPT_TIMEOUT_MS }: RpcRow = RPCS[name];
    const target = runsOn === "any" ? "any" : "leader";
    const outage = this.outageFor(name);
    const options = { stub: this.cheapestStub(name), target, tryMs, outage, ...overrides } as const;
    const repeat = "idempotentWrite" in RPCS[name] ? "same" : "none";
    // One reports the version. The other must reach a mesh that is starting.
    if (name === "getCluster" || name === "followTokens")
      return this.#send({ ...options, request: () => request, repeat });
    if (changes !== true) return this.call({ ...options, request: () => request, repeat });
    const { operation } = request as { readonly operation?: Operation };
    return this.inLogTime((logTimeOf) => {
      const requestInLogTime = {
        ...request,
        operation: operation && { ...operation, expiresAtMs: logTimeOf(operation.expiresAtMs) },
      };
      return this.call({ ...options, request: () => requestInLogTime, repeat: "same" });
    });
  }

  /**
   * The stub for one call. Its first attempt uses the operation's stream while calls are frequent, if it has one. A
   * retry is unary, because on a stream even a rejection waits behind the large responses of other calls.
   */
  cheapestStub<Name extends UnaryName>(name: Name): PeerStub<RequestOf<Name>, ResponseOf<Name>> {
    let attemptCount = 0;
    return (peer) => {
      const frequent = attemptCount === 0 ? peer.frequent.get(name) : undefined;
      attemptCount += 1;
      if (frequent === undefined) return stubOf(name)(peer);
      frequent.stream.slackMs = this.#leaders.slackMs;
      return frequent.call as UnaryStub<RequestOf<Name>, ResponseOf<Name>>;
    };
  }

  /**
   * Sends a request that has an expiry, and resends it once if the expiry is rejected.
   * @param send receives a function that converts local time to log time
   */
  async inLogTime<T>(send: (logTimeOf: (localMs: number) => number) => Promise<T>): Promise<T> {
    const logTimeOf = (localMs: number): number => localMs + this.#logTimeAheadMs;
    try {
      return await send(logTimeOf);
    } catch (error) {
      const logTimeMs = error instanceof MeshRejection ? error.problem.logTimeMs : 0;
      if (logTimeMs === 0) throw error;
      this.#logTimeAheadMs = logTimeMs - Date.now();
      return send(logTimeOf);
    }
  }

  /**
   * @throws MeshRejection with the node's Problem, or with "no_node", "no_leader" or "outcome_unknown" on
   *   timeout. Throws the signal's reason on abort.
   */
  call<Request, Response>(operation: MeshOperation<Request, Response>): Promise<Response> {
    this.#leaders.markUsed();
    const isSupported = this.#leaders.version >= MINIMUM_VERSION;
    return isSupported ? this.#send(operation) : this.#sendOnceSupported(operation);
  }

  async #sendOnceSupported<Request, Response>(
    operation: MeshOperation<Request, Response>,
  ): Promise<Response> {
    const { repeat, signal, retryForMs = this.#retryForMs } = operation;
    const deadlineMs = performance.now() + retryForMs;
    // Concurrent calls share the lookup, which keeps their order.
    await this.#leaders.lookUp();
    if (this.#leaders.version < MINIMUM_VERSION) {
      const read = this.waitForMinimumVersion({ retryForMs: msUntil(deadlineMs), signal });
      await (repeat === "none" ? read : read.catch(throwNotAccepted));
    }
    return this.#send({ ...operation, retryForMs: msUntil(deadlineMs) });
  }

  /**
   * Waits for the minimum version, which a mesh that is starting has yet to reach.
   * @throws MeshRejection "not_upgraded", or as `call` does
   */
  async waitForMinimumVersion({
    retryForMs = this.#retryForMs,
    signal,
  }: CallLimits): Promise<void> {
    const deadlineMs = performance.now() + retryForMs;
    for (;;) {
      const limits = { retryForMs: msUntil(deadlineMs), signal };
      const cluster = await this.invoke("getCluster", { withoutCounts: true }, limits);
      this.#leaders.learn(cluster);
      if (cluster.version >= MINIMUM_VERSION) return;
      if (performance.now() >= deadlineMs) throw belowMinimumError(cluster);
      await sleep(VERSION_POLL_MS);
      signal?.throwIfAborted();
    }
  }

  async #send<Request, Response>(operation: MeshOperation<Request, Response>): Promise<Response> {
    const { repeat, signal, retryForMs = this.#retryForMs, outage = this.outage } = operation;
    const progress = { sentBefore: false, wasInterrupted: false };
    const outcome = await retryCall({
      repeat,
      // Slack lengthens each attempt, and one attempt at an unresponsive node must not use up the retry time.
      retryForMs: () => (retryForMs === 0 ? 0 : retryForMs + this.#leaders.slackMs),
      outage: retryForMs === 0 ? OutageClock.FIXED : outage,
      signal,
      attempt: (attempts) => {
        const attempt = () => this.#attempt(operation, attempts, progress);
        if (operation.stream === undefined || attempts.lostResponses < 2) return attempt();
        // A proxy may be closing the connection because of the total bytes sent on it. Resend one call at a
        // time, so that each gets through.
        const resend = this.#lastResend.then(attempt);
        this.#lastResend = resend.catch(() => undefined);
        return resend;
      },
    });
    switch (outcome.kind) {
      case "answered":
        return outcome.response;
      case "refused": {
        const { code, message } = outcome.problem;
        const hint = code === "unauthenticated" ? this.#peers.hint : undefined;
        const problem = { ...outcome.problem, message: withHint(message, hint) };
        throw new MeshRejection(problem, outcome.error);
      }
      case "unknown": {
        const lacksRedis = problemOf(outcome.error)?.code === "redis_unavailable";
        const cause = lacksRedis ? "Redis is unavailable" : "the response was lost";
        const message = `${cause}: the call may or may not have taken effect`;
        throw unavailable("outcome_unknown", message, outcome.error);
      }
      case "gave-up": {
        const rejection =
          outcome.last.kind === "lost" && this.#leaders.isWaitingForRedis
            ? unavailable("redis_unavailable", "the call timed out while the mesh waited for Redis")
            : retriesExhaustedError(outcome.last, this.#peers);
        throw repeat === "none" ? rejection : notAccepted(rejection);
      }
    }
  }

  async #attempt<Request, Response>(
    operation: MeshOperation<Request, Response>,
    attempts: Attempts,
    progress: CallProgress,
  ): Promise<CallOutcome<Response>> {
    const { target = "leader", signal } = operation;
    if (this.#leaders.leader === undefined && (target === "leader" || attempts.count > 0)) {
      await this.#leaders.lookUp();
    }
    const { stub, timeoutMs } = this.#transport(operation, attempts, progress);
    const onDelivery = operation.repeat === "none" ? undefined : operation.onDelivery;
    const send: PeerStub<undefined, Response> = (peer) => (_, metadata, options, callback) => {
      const request = operation.request(progress.sentBefore);
      onDelivery?.("sent");
      return stub(peer)(request, metadata, options, callback);
    };
    let lastFailure: CallFailure = NO_NODE_KNOWN;
    for (const address of this.#candidates(target)) {
      const node = { peer: this.#pool.clientsFor(address), address };
      const { slackMs } = this.#leaders;
      const limits = {
        connectMs: CONNECT_TIMEOUT_MS + slackMs,
        timeoutMs: timeoutMs + slackMs,
        signal,
      };
      const outcome = await tryPeer(node, send, undefined, limits);
      if (outcome.kind === "not-done" && !isUnreachable(outcome)) onDelivery?.("returned");
      this.#peers.recordReachability(address, !isUnreachable(outcome));
      if (outcome.kind === "answered" || outcome.kind === "refused") return outcome;
      lastFailure = outcome;
      this.#leaders.invalidate(address);
      this.#peers.avoid(address);
      // A node that is unreachable or belongs to another mesh did nothing, so the next one is tried
      // immediately. Other failures wait for the backoff and a new search for the leader.
      if (isWrongOrUnreachableNode(outcome)) continue;
      progress.sentBefore = true;
      progress.wasInterrupted =
        outcome.kind === "lost" && reasonOf(outcome.error) !== SILENT_STREAM;
      break;
    }
    return lastFailure;
  }

  /**
   * A streamed call is resent only if its stream or the leader changes: resending to a slow leader
   * would make it slower. Any other call gets twice as long with each attempt.
   */
  #transport<Request, Response>(
    operation: MeshOperation<Request, Response>,
    { count, remainingMs }: Attempts,
    { wasInterrupted }: CallProgress,
  ): { readonly stub: PeerStub<Request, Response>; readonly timeoutMs: number } {
    const {
      stub,
      stream,
      target,
      repeat,
      tryMs = CALL_ATTEMPT_TIMEOUT_MS,
      requestBytes = 0,
    } = operation;
    const { slackMs } = this.#leaders;
    const uploadMs = Math.round(requestBytes / SLOWEST_BYTES_PER_MS);
    if (stream === undefined) {
      const timeoutMs = Math.max(
        tryMs,
        Math.min(tryMs * 2 ** count, remainingMs, MAX_ATTEMPT_TIMEOUT_MS),
      );
      if (target === "any" && repeat === "none")
        return {
          stub: withFirstByteTimeout(timeoutMs + slackMs, stub),
          timeoutMs: timeoutMs + DOWNLOAD_TIMEOUT_MS,
        };
      // The time for a long upload must not delay a failover.
      const isLong = uploadMs > LONG_UPLOAD_MS;
      return { stub: isLong ? this.#untilNewLeader(stub) : stub, timeoutMs: timeoutMs + uploadMs };
    }
    const streamed: PeerStub<Request, Response> = (peer) => {
      stream(peer).slackMs = slackMs;
      stream(peer).outage = this.outage;
      // A unary call has a stream to itself.
      return wasInterrupted ? stub(peer) : stream(peer).call;
    };
    const timeoutMs = Math.max(tryMs, remainingMs) + RESPONSE_GRACE_MS + uploadMs;
    return { stub: this.#untilNewLeader(streamed), timeoutMs };
  }

  /** Cancels each call of `stub` if the leader changes. */
  #untilNewLeader<Request, Response>(
    stub: PeerStub<Request, Response>,
  ): PeerStub<Request, Response> {
    return (peer) => (request, metadata, options, callback) => {
      const call = stub(peer)(request, metadata, options, (error, response) => {
        stopWatching();
        callback(error, response);
      });
      const stopWatching = this.#leaders.onNewLeader(() => call.cancel());
      return call;
    };
  }

  #candidates(target: "leader" | "any"): readonly string[] {
    const { leader } = this.#leaders;
    const first = target === "leader" ? leader : this.#peers.pickForReads(leader);
    return this.#peers.reachableFirst(first);
  }
}

/**
 * Cancels a unary call unless its response starts to arrive in time. A large response may then take longer on a
 * slow link.
 */
function withFirstByteTimeout<Request, Response>(
  timeoutMs: number,
  stub: PeerStub<Request, Response>,
): PeerStub<Request, Response> {
  return (peer) => (request, metadata, options, callback) => {
    const call = stub(peer)(request, metadata, options, (error, response) => {
      clearTimeout(timer);
      callback(error, response);
    });
    const timer = setTimeout(() => call.cancel(), timeoutMs);
    (call as Partial<EventEmitter>).once?.("metadata", () => clearTimeout(timer));
    return call;
  };
}

function msUntil(deadlineMs: number): number {
  return Math.max(0, deadlineMs - performance.now());
}

function belowMinimumError({ version, leaderAddress }: GetClusterResponse): MeshRejection {
  if (leaderAddress === "") return unavailable("no_leader", NO_LEADER);
  return unavailable("not_upgraded", meshTooOldMessage(version));
}

function throwNotAccepted(error: unknown): never {
  throw error instanceof MeshRejection && error.problem.httpStatus === 503
    ? notAccepted(error)
    : error;
}

function isWrongOrUnreachableNode(outcome: CallFailure): boolean {
  const isWrongNode = outcome.kind === "not-done" && outcome.problem?.code === "wrong_node";
  return isWrongNode || isUnreachable(outcome);
}

function retriesExhaustedError(
  lastFailure: CallFailure,
  { lookupFailure, hint }: Peers,
): MeshRejection {
  if (lastFailure.kind === "not-done" && lastFailure.problem !== undefined) {
    const { code, message } = lastFailure.problem;
    if (code === "wrong_node") return unavailable(code, message, lastFailure.error);
    return unavailable("no_leader", NO_LEADER, lastFailure.error);
  }
  const verb = lastFailure.kind === "lost" ? "responded" : "could be reached";
  const lookup = lookupFailure === undefined ? "" : ` (${lookupFailure})`;
  const message = withHint(`no node of the mesh ${verb} in time${lookup}`, hint);
  return unavailable("no_node", message, lastFailure.error);
}
