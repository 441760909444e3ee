// A process's gRPC client for the mesh. Combines the connections, known nodes, leader tracking and calls.
import type { Caller } from "../transport/caller-identity.js";
import { ClientPool, type ClientPoolOptions } from "../transport/client-pool.js";
import type { OwnLinks } from "../links/own-links.js";
import { type ClusterListener, ClusterFollower } from "./cluster-follower.js";
import { NODE_PING_MS } from "./fixed-limits.js";
import { LeaderTracker } from "./leader-tracker.js";
import { MeshCalls, type MeshParts } from "./mesh-calls.js";
import { type NodeDirectory, Peers } from "./peers.js";
import { RecentSubmissions } from "./recent-submissions.js";
import type { SubmissionTracing } from "./submission-batcher.js";

export interface MeshClientOptions {
  readonly directory: NodeDirectory;
  /** The identity that a gateway sends with its calls. Undefined for other clients. */
  readonly caller?: Caller | undefined;
  /** How long a call looks for a node that can serve it. */
  readonly retryForMs: number;
  /** Injected link faults, if fault injection is enabled. */
  readonly links?: OwnLinks | undefined;
  /** Set if submissions are traced. */
  readonly spans?: SubmissionTracing | undefined;
  /**
   * Credentials for connections to nodes. If it is a function, it is not called until the directory lists a
   * node. Default: no TLS.
   */
  readonly channel?: ClientPoolOptions["credentials"];
}

interface OwnParts extends MeshParts {
  readonly pool: ClientPool;
}

export class MeshClient extends MeshCalls {
  readonly #parts: OwnParts;
  readonly #clusterWatch: ClusterFollower;

  constructor(options: MeshClientOptions) {
    const parts = partsOf(options);
    super(parts);
    this.#parts = parts;
    this.#clusterWatch = new ClusterFollower(parts.pool, parts.peers, parts.leaders);
  }

  /**
   * Returns calls made on behalf of another caller. Nodes authorize them with that caller's permissions.
   * @param caller as formatted by `callerText`
   */
  callingFor(caller: string): MeshCalls {
    return new MeshCalls({ ...this.#parts, pool: this.#parts.pool.callingFor(caller) });
  }

  /** The address of every known node, by ID. */
  nodes(): ReadonlyMap<string, string> {
    return this.#parts.peers.byId();
  }

  /** The ID of the node at an address, if known. */
  nameOf(address: string): string | undefined {
    return this.#parts.peers.nameOf(address);
  }

  /** Starts tracking the leader. */
  start(): void {
    this.#parts.leaders.start();
  }

  /** Closes the connections. Calls in flight run to completion. */
  stop(): void {
    this.#parts.leaders.stop();
    this.#parts.pool.close();
  }

  /**
   * Calls the listener with the cluster state and each update.
   * @returns a function that unsubscribes
   */
  onCluster(listener: ClusterListener): () => void {
    return this.#clusterWatch.subscribe(listener);
  }
}

function partsOf({ directory, caller, links, channel, ...shared }: MeshClientOptions): OwnParts {
  const peers = new Peers(directory);
  const credentials =
    typeof channel === "function"
      ? channel
      : (links?.credentials("calls", (address) => peers.nameOf(address), channel) ?? channel);
  const pool = new ClientPool({ credentials, caller, pingEveryMs: NODE_PING_MS });
  const leaders = new LeaderTracker(pool, peers);
  const recent = new RecentSubmissions(() => caller?.meshId() ?? leaders.meshId);
  return { ...shared, pool, peers, leaders, recent };
}
