// Watches cluster state while there are listeners, preferably at the leader. All clients of a gateway share one
// watch.
import { setTimeout as sleep } from "node:timers/promises";
import type { ClientPool } from "../transport/client-pool.js";
import type { WatchClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { LeaderTracker } from "./leader-tracker.js";
import { WATCH_RETRY_MS } from "./fixed-limits.js";
import type { Peers } from "./peers.js";
import { streamFrom } from "./task-watch.js";

export type ClusterListener = (state: WatchClusterResponse) => void;

export class ClusterWatcher {
  readonly #pool: ClientPool;
  readonly #peers: Peers;
  readonly #leaders: LeaderTracker;
  readonly #listeners = new Set<ClusterListener>();
  #latest: WatchClusterResponse | undefined;
  #watchAbort: AbortController | undefined;

  constructor(pool: ClientPool, peers: Peers, leaders: LeaderTracker) {
    this.#pool = pool;
    this.#peers = peers;
    this.#leaders = leaders;
  }

  /**
   * Calls the listener with the state once it is known, and on each update. Returns a function that
   * unsubscribes.
   */
  subscribe(listener: ClusterListener): () => void {
    this.#listeners.add(listener);
    if (this.#latest !== undefined) listener(this.#latest);
    if (this.#watchAbort === undefined) {
      this.#watchAbort = new AbortController();
      void this.#follow(this.#watchAbort.signal);
    }
    return () => {
      this.#listeners.delete(listener);
      if (this.#listeners.size > 0) return;
      this.#watchAbort?.abort();
      this.#watchAbort = undefined;
      this.#latest = undefined;
    };
  }

  async #follow(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      if (this.#leaders.leader === undefined) await this.#leaders.lookUp();
      const address = this.#leaders.leader ?? this.#peers.roundRobin()[0];
      if (address !== undefined) await this.#followAt(address, signal);
      await sleep(WATCH_RETRY_MS, undefined, { signal }).catch(() => undefined);
    }
  }

  /** Follows one node until its stream ends or it reports a different leader. */
  async #followAt(address: string, signal: AbortSignal): Promise<void> {
    const states = streamFrom(this.#pool, address, (peer) => peer.cluster.watchCluster({}), signal);
    try {
      for await (const state of states) {
        if (signal.aborted) return;
        this.#latest = state;
        for (const listener of this.#listeners) listener(state);
        this.#leaders.learn(state);
        if (this.#leaders.leader !== undefined && this.#leaders.leader !== address) return;
      }
    } catch {
      this.#leaders.invalidate(address);
    }
  }
}
