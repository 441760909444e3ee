// What only the leader and Redis know of the mesh: asked for when something may have changed, and now and then.
import type { GetClusterResponse, ListWorkersResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { Mesh } from "../mesh.js";
import { orUndefined } from "../../rpc/calls/mesh-refusal.js";

/** Time between two surveys while the mesh is at work. */
const BUSY_MS = 1_000;
/** And while it rests. */
const IDLE_MS = 5_000;

export interface Surveyed {
  /** Undefined where no node answered. */
  readonly cluster: GetClusterResponse | undefined;
  /** Undefined where no leader answered. */
  readonly leader: ListWorkersResponse | undefined;
}

export class Survey {
  readonly #mesh: Pick<Mesh, "cluster" | "workers">;
  #latest: Surveyed | undefined;
  /** What is known of the members and their work while nobody tells. */
  #lastCluster: GetClusterResponse | undefined;
  #lastLeader: ListWorkersResponse | undefined;
  #begunAtMs = Number.NEGATIVE_INFINITY;
  #seen = "";
  #isUnderWay = false;

  constructor(mesh: Pick<Mesh, "cluster" | "workers">) {
    this.#mesh = mesh;
  }

  /** Undefined before the first one is done. */
  get latest(): Surveyed | undefined {
    return this.#latest;
  }

  /** The newest answers that there were, however old. */
  get known(): Surveyed {
    return { cluster: this.#lastCluster, leader: this.#lastLeader };
  }

  /**
   * Begins one where it is due.
   * @param sign differs from that of the last one where something may have changed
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
