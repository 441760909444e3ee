// Polls for the state that only the leader and Redis know. It polls periodically, and more often if something
// may have changed.
import type { GetClusterResponse, ListWorkersResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { Mesh } from "../mesh.js";
import { orUndefined } from "../../rpc/calls/mesh-rejection.js";
import { readCluster } from "./read-cluster.js";

/** Interval between polls while the mesh is busy. */
const BUSY_INTERVAL_MS = 1_000;
/** Interval between polls while the mesh is idle. */
const IDLE_INTERVAL_MS = 5_000;
/** A poll reads every queue and worker, so a busy mesh with over a thousand of them is polled less often. */
const INTERVAL_PER_ITEM_MS = 1;

export interface PollResult {
  /** Undefined if no node responded. */
  readonly cluster: GetClusterResponse | undefined;
  /** Undefined if no leader responded. */
  readonly leader: ListWorkersResponse | undefined;
}

export class ClusterPoller {
  readonly #mesh: Pick<Mesh, "cluster" | "workers">;
  /** Undefined until the first poll finishes. */
  latest: PollResult | undefined;
  /** The last successful responses, kept for when no node responds. */
  lastKnown: PollResult = { cluster: undefined, leader: undefined };
  #startedAtMs = Number.NEGATIVE_INFINITY;
  #lastFingerprint = "";
  #isInFlight = false;

  constructor(mesh: Pick<Mesh, "cluster" | "workers">) {
    this.#mesh = mesh;
  }

  /**
   * Starts a poll if one is due.
   * @param fingerprint differs from the previous call's if something may have changed
   */
  startIfDue(fingerprint: string): void {
    const elapsedMs = performance.now() - this.#startedAtMs;
    const hasChanged = fingerprint !== this.#lastFingerprint;
    const isDue =
      elapsedMs >= IDLE_INTERVAL_MS || (hasChanged && elapsedMs >= this.#busyIntervalMs);
    if (this.#isInFlight || !isDue) return;
    this.#isInFlight = true;
    this.#startedAtMs = performance.now();
    this.#lastFingerprint = fingerprint;
    void this.#poll().finally(() => (this.#isInFlight = false));
  }

  get #busyIntervalMs(): number {
    const { cluster, leader } = this.lastKnown;
    const items = (cluster?.counts?.queues.length ?? 0) + (leader?.workers.length ?? 0);
    return Math.max(BUSY_INTERVAL_MS, items * INTERVAL_PER_ITEM_MS);
  }

  async #poll(): Promise<void> {
    const [cluster, leader] = await Promise.all([
      readCluster(this.#mesh),
      orUndefined(this.#mesh.workers("short")),
    ]);
    const previous = this.lastKnown;
    this.latest = { cluster, leader };
    this.lastKnown = { cluster: cluster ?? previous.cluster, leader: leader ?? previous.leader };
  }
}
