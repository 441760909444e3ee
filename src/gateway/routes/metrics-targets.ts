// The nodes that Prometheus should scrape. A registry record expires when its node dies or Redis rejects writes.
// Monitoring matters most at those times, so a node stays listed until it leaves the mesh.
import { unavailableProblem } from "../http/problem.js";

interface RegisteredNode {
  readonly id: string;
  /** host:port; undefined if the node serves no metrics. */
  readonly metrics?: string | undefined;
}

export interface TargetSources {
  readonly records: () => readonly RegisteredNode[];
  /** Undefined if no node responds. */
  readonly members: () => Promise<readonly { readonly id: string }[] | undefined>;
}

export class MetricsTargets {
  readonly #sources: TargetSources;
  readonly #addresses = new Map<string, string>();

  constructor(sources: TargetSources) {
    this.#sources = sources;
  }

  /**
   * The metrics address of each node, by ID.
   * @throws HttpProblem 503 if nodes are running but none is registered. After an error, Prometheus keeps its
   *   previous targets.
   */
  async list(): Promise<ReadonlyMap<string, string>> {
    const records = this.#sources.records();
    for (const { id, metrics } of records) {
      if (metrics === undefined) this.#addresses.delete(id);
      else this.#addresses.set(id, metrics);
    }
    const expired = [...this.#addresses].filter(
      ([id]) => !records.some((record) => record.id === id),
    );
    if (records.length > 0 && expired.length === 0) return this.#addresses;

    const members = await this.#sources.members();
    for (const [id, address] of expired) {
      const hasLeft = members?.every((member) => member.id !== id) ?? false;
      // Scraping a reused address under two names would count that node twice.
      if (hasLeft || records.some(({ metrics }) => metrics === address)) this.#addresses.delete(id);
    }
    if (records.length === 0 && this.#addresses.size === 0 && members !== undefined) {
      const detail = "no node is registered in Redis; GET /health reports the cause";
      throw unavailableProblem("not_ready", detail);
    }
    return this.#addresses;
  }
}
