// Tracks the leader. Queries the nodes when the leader is unknown, after a failed call, and periodically.
import type { GetClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import { isUnreachable } from "../transport/call-outcome.js";
import type { ClientPool } from "../transport/client-pool.js";
import { OutageClock } from "../transport/outage-clock.js";
import { tryPeer, stubOf } from "../transport/unary-client.js";
import {
  CALL_ATTEMPT_TIMEOUT_MS,
  CONNECT_TIMEOUT_MS,
  IDLE_REFRESH_MS,
  LEADER_LOOKUP_TIMEOUT_MS,
  LEADER_LOOKUP_PEERS,
  LEADER_REFRESH_MS,
  SLOW_CALL_MS,
} from "./fixed-limits.js";
import type { Peers } from "./peers.js";

const getCluster = stubOf("getCluster");

export class LeaderTracker {
  readonly #pool: ClientPool;
  readonly #peers: Peers;
  #address: string | undefined;
  /** The term in which `#address` was leader. Responses from earlier terms are stale. */
  #term = 0;
  /** The term of the last reported leader. Unlike `#term`, it is not reset by `invalidate`. */
  #lastTerm: number | undefined;
  readonly #listeners = new Set<() => void>();
  #meshId: string | undefined;
  #version = 0;
  #slackMs = 0;
  #pendingLookup: Promise<void> | undefined;
  #lookedUpAtMs = -Infinity;
  #timer: NodeJS.Timeout | undefined;
  /** The time between periodic lookups. Undefined before `start` and after `stop`. */
  #intervalMs: number | undefined;
  /** The periodic lookups since the last call, or the last change of `#lastView`. */
  #quietLookups = 0;
  /** The leader and the members at the last periodic lookup. */
  #lastView = "";

  #redisWaitEndMs = -Infinity;

  /** Unlike `outage`, this also holds if the application has set its own timeout. */
  get isWaitingForRedis(): boolean {
    return this.#redisWaitEndMs > performance.now();
  }

  /** @param outage receives the nodes' announcements */
  constructor(
    pool: ClientPool,
    peers: Peers,
    readonly outage = new OutageClock(),
  ) {
    this.#pool = pool;
    this.#peers = peers;
  }

  /** Looks up the leader now, and periodically until `stop`. */
  start(): void {
    if (this.#timer === undefined) this.#refreshEvery(LEADER_REFRESH_MS);
    void this.lookUp();
  }

  /** Stops periodic lookups and keeps the cached state. */
  stop(): void {
    clearInterval(this.#timer);
    this.#intervalMs = undefined;
  }

  /** Call it for each call, so that the leader is looked up at the full rate. */
  markUsed(): void {
    this.#quietLookups = 0;
    if (this.#intervalMs === IDLE_REFRESH_MS) this.#refreshEvery(LEADER_REFRESH_MS);
  }

  #refreshEvery(intervalMs: number): void {
    if (intervalMs === this.#intervalMs) return;
    this.#intervalMs = intervalMs;
    clearInterval(this.#timer);
    // Do not keep an idle client's process alive.
    this.#timer = setInterval(() => this.#refresh(), intervalMs).unref();
  }

  /** The mesh ID that a node last reported, if any. */
  get meshId(): string | undefined {
    return this.#meshId;
  }

  /** The mesh version that a node last reported; 0 before that. */
  get version(): number {
    return this.#version;
  }

  /** Extra time to add to timeouts, which the nodes request while they are short of CPU time. */
  get slackMs(): number {
    return this.#slackMs;
  }

  /** The leader's address, if known. */
  get leader(): string | undefined {
    return this.#address;
  }

  /** Forgets the leader if it is at `address`, after a call to it failed. */
  invalidate(address: string): void {
    if (this.#address !== address) return;
    this.#address = undefined;
    // A re-bootstrapped mesh restarts its terms.
    this.#term = 0;
  }

  /** Updates the peers from a node's response, and the leader unless a later term is known. */
  learn(
    cluster: Pick<GetClusterResponse, "leaderAddress" | "term"> &
      Partial<Pick<GetClusterResponse, "meshId" | "version" | "slackMs" | "redisWaitMs">> &
      Parameters<Peers["learn"]>[0],
  ): void {
    this.#peers.learn(cluster);
    this.#meshId = cluster.meshId ?? this.#meshId;
    this.#version = cluster.version ?? this.#version;
    if ("slackMs" in cluster) this.#slackMs = cluster.slackMs ?? 0;
    if ("redisWaitMs" in cluster) {
      this.outage.announce(cluster.redisWaitMs ?? 0);
      this.#redisWaitEndMs = performance.now() + (cluster.redisWaitMs ?? 0);
    }
    if (cluster.leaderAddress === "" || cluster.term < this.#term) return;
    this.#term = cluster.term;
    this.#address = cluster.leaderAddress;
    const isNewLeader = cluster.term > (this.#lastTerm ?? Infinity);
    this.#lastTerm = cluster.term;
    if (isNewLeader) for (const listener of [...this.#listeners]) listener();
  }

  /**
   * Notifies a call in flight of a new leader. Looks up the leader more often while that call is slow.
   * @returns a function that unsubscribes
   */
  onNewLeader(listener: () => void): () => void {
    const intervalMs = SLOW_CALL_MS + this.#slackMs;
    // The slow calls share their lookups, which would otherwise follow each other without a pause.
    const timer = setInterval(() => {
      if (performance.now() - this.#lookedUpAtMs >= intervalMs / 2) void this.lookUp();
    }, intervalMs).unref();
    this.#listeners.add(listener);
    return () => {
      clearInterval(timer);
      this.#listeners.delete(listener);
    };
  }

  /** Queries the nodes. Resolves when one reports a leader or all have responded. */
  lookUp(): Promise<void> {
    this.#pendingLookup ??= this.#queryNodes().finally(() => (this.#pendingLookup = undefined));
    return this.#pendingLookup;
  }

  /** Queries only one node while a leader is known. Prefers the leader if it was unreachable. */
  #refresh(): void {
    const isLeaderLost = this.#address !== undefined && this.#peers.hasFailed(this.#address);
    const view = [this.#address, ...[...this.#peers.byId().values()].sort()].join();
    const isQuiet = this.#address !== undefined && !isLeaderLost && view === this.#lastView;
    this.#lastView = view;
    this.#quietLookups = isQuiet ? this.#quietLookups + 1 : 0;
    const isIdle = this.#quietLookups * LEADER_REFRESH_MS >= IDLE_REFRESH_MS;
    this.#refreshEvery(isIdle ? IDLE_REFRESH_MS : LEADER_REFRESH_MS);
    const address = isLeaderLost ? this.#address : this.#peers.roundRobin()[0];
    if (this.#address === undefined || address === undefined) void this.lookUp();
    else this.#queryNode(address).catch(() => this.lookUp());
  }

  async #queryNodes(): Promise<void> {
    this.#lookedUpAtMs = performance.now();
    const candidates = this.#peers.reachableFirst(undefined).slice(0, LEADER_LOOKUP_PEERS);
    // No node knows a leader: `leader` stays unset.
    await Promise.any(candidates.map((address) => this.#queryNode(address))).catch(() =>
      this.#peers.onLeaderNotFound(),
    );
  }

  /**
   * Rejects unless the node reports a leader in time. A late response is still used, so that `slackMs` is
   * updated.
   */
  #queryNode(address: string): Promise<void> {
    const node = { peer: this.#pool.clientsFor(address), address };
    const timeoutMs = LEADER_LOOKUP_TIMEOUT_MS + this.#slackMs;
    const limits = {
      connectMs: CONNECT_TIMEOUT_MS + this.#slackMs,
      timeoutMs: timeoutMs + CALL_ATTEMPT_TIMEOUT_MS,
    };
    return new Promise((resolve, reject) => {
      const fail = (): void => reject(new Error(`${address} reported no leader`));
      const timer = setTimeout(fail, timeoutMs);
      void tryPeer(node, getCluster, { withoutCounts: true }, limits).then((outcome) => {
        clearTimeout(timer);
        this.#peers.recordReachability(address, !isUnreachable(outcome));
        if (outcome.kind === "answered") {
          this.learn(outcome.response);
          if (isFromOtherNode(outcome.response, address)) this.#pool.discard(address);
        }
        if (outcome.kind === "answered" && outcome.response.leaderAddress !== "") resolve();
        else fail();
      });
    });
  }
}

/** False if the address is no member's, like that of a load balancer. */
function isFromOtherNode({ nodeId, members }: GetClusterResponse, address: string): boolean {
  const named = members.filter((member) => member.address === address);
  return named.length > 0 && named.every(({ id }) => id !== nodeId);
}
