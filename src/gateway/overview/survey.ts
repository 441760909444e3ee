// Polls for the state that only the leader and Redis know. It polls periodically, and more often if something
// may have changed.
import type { GetClusterResponse, ListWorkersResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { Mesh } from "../mesh.js";
import { orUndefined } from "../../rpc/calls/mesh-refusal.js";

/** Interval between surveys while the mesh is busy. */
const BUSY_MS = 1_000;
/** Interval between surveys while the mesh is idle. */
const IDLE_MS = 5_000;

export interface Surveyed {
  /** Undefined if no node responded. */
  readonly cluster: GetClusterResponse | undefined;
  /** Undefined if no leader responded. */
  readonly leader: ListWorkersResponse | undefined;
}

export class Survey {
  readonly #mesh: Pick<Mesh, "cluster" | "workers">;
  #latest: Surveyed | undefined;
  /** The last successful responses, kept for when no node responds. */
  #lastCluster: GetClusterResponse | undefined;
  #lastLeader: ListWorkersResponse | undefined;
  #begunAtMs = Number.NEGATIVE_INFINITY;
  #seen = "";
  #isUnderWay = false;

  constructor(mesh: Pick<Mesh, "cluster" | "workers">) {
    this.#mesh = mesh;
  }

  /** Undefined until the first survey finishes. */
  get latest(): Surveyed | undefined {
    return this.#latest;
  }

  /** The last successful responses, however old. */
  get known(): Surveyed {
    return { cluster: this.#lastCluster, leader: this.#lastLeader };
  }

  /**
   * Starts a survey if one is due.
   * @param sign differs from the previous call's if something may have changed
   */
  maybeBegin(sign: string): void {
    const passedMs = performance.now() - this.#begunAtMs;
    const isDue = passedMs >= (sign === this.#seen ? IDLE_MS : BUSY_MS);
    if (this.#isUnderWay || !isDue) return;
    this.#isUnderWay = true;
    this.#begunAtMs = performance.now();
    this.#seen = sign;
    void this.#ask().finally(() => (this.#isUnderWay = false));
  }

  async #ask(): Promise<void> {
    const [cluster, leader] = await Promise.all([
      orUndefined(this.#mesh.cluster("short")),
      orUndefined(this.#mesh.workers("short")),
    ]);
    this.#latest = { cluster, leader };
    this.#lastCluster = cluster ?? this.#lastCluster;
    this.#lastLeader = leader ?? this.#lastLeader;
  }
}
