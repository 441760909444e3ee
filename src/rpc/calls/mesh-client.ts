// A process's gRPC client for the mesh. Combines the connections, known nodes, leader tracking and calls.
import type { Caller } from "../transport/caller-identity.js";
import { ClientPool, type ClientPoolOptions } from "../transport/client-pool.js";
import type { OutageClock } from "../transport/outage-clock.js";
import type { LocalLinks } from "../links/local-links.js";
import { type ClusterListener, ClusterWatcher } from "./cluster-watcher.js";
import { NODE_PING_MS } from "./fixed-limits.js";
import { LeaderTracker } from "./leader-tracker.js";
import { MeshCalls, type MeshCallsDeps } from "./mesh-calls.js";
import { type NodeDirectory, Peers } from "./peers.js";
import { RecentSubmissions } from "./recent-submissions.js";
import type { SubmissionTracing } from "./submission-batcher.js";

export interface MeshClientOptions {
  readonly directory: NodeDirectory;
  /** The identity that a gateway sends with its calls. Undefined for other clients. */
  readonly caller?: Caller | undefined;
  /** How long a call looks for a node that can serve it. */
  readonly retryForMs: number;
  /** Postpones that limit while the mesh waits for Redis. Default: a new clock. */
  readonly outage?: OutageClock;
  /** Injected link faults, if fault injection is enabled. */
  readonly links?: LocalLinks | undefined;
  /** Set if submissions are traced. */
  readonly spans?: SubmissionTracing | undefined;
  /**
   * Credentials for connections to nodes. If it is a function, it is not called until the directory lists a
   * node. Default: no TLS.
   */
  readonly channel?: ClientPoolOptions["credentials"];
}

export class MeshClient extends MeshCalls {
  readonly #deps: MeshCallsDeps & { readonly pool: ClientPool };
  readonly #clusterWatch: ClusterWatcher;

  constructor({ directory, caller, links, channel, retryForMs, outage, spans }: MeshClientOptions) {
    const peers = new Peers(directory);
    const credentials =
      typeof channel === "function"
        ? channel
        : (links?.credentials("calls", (address) => peers.nameOf(address), channel) ?? channel);
    const pool = new ClientPool({ credentials, caller, pingEveryMs: NODE_PING_MS });
    const leaders = new LeaderTracker(pool, peers, outage);
    const recent = new RecentSubmissions(() => caller?.meshId() ?? leaders.meshId);
    const deps = { pool, peers, leaders, recent, retryForMs, spans };
    super(deps);
    this.#deps = deps;
    this.#clusterWatch = new ClusterWatcher(pool, peers, leaders);
  }

  /**
   * Returns calls made on behalf of another caller. Nodes authorize them with that caller's permissions.
   * @param caller as formatted by `callerText`
   */
  forCaller(caller: string): MeshCalls {
    return new MeshCalls({ ...this.#deps, pool: this.#deps.pool.forCaller(caller) });
  }

  /** The address of every known node, by ID. */
  nodes(): ReadonlyMap<string, string> {
    return this.#deps.peers.byId();
  }

  /** The ID of the node at an address, if known. */
  nameOf(address: string): string | undefined {
    return this.#deps.peers.nameOf(address);
  }

  /** Starts tracking the leader. */
  start(): void {
    this.#deps.leaders.start();
  }

  /** Closes the connections. Calls in flight run to completion. */
  stop(): void {
    this.#deps.leaders.stop();
    this.#deps.pool.close();
  }

  /**
   * Calls the listener with the cluster state and each update.
   * @returns a function that unsubscribes
   */
  onCluster(listener: ClusterListener): () => void {
    return this.#clusterWatch.subscribe(listener);
  }
}
