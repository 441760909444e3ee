// The mesh over gRPC, as one process calls it: its connections, the nodes that it knows, who leads them, and the
// calls that can be made.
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
  /** The gateway, as its calls introduce it; undefined of anybody else. */
  readonly caller?: Caller | undefined;
  /** How long a call looks for a node that can answer it. */
  readonly retryForMs: number;
  /** What is wrong with the links on purpose, where that is allowed. */
  readonly links?: OwnLinks | undefined;
  /** Where submissions are traced. */
  readonly spans?: SubmissionTracing | undefined;
  /** Credentials for nodes. A function is not called before the directory names one. Default: no TLS. */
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
   * The same mesh for somebody whose calls are handed on: nodes go by what he may do.
   * @param caller as `callerText` writes it
   */
  callingFor(caller: string): MeshCalls {
    return new MeshCalls({ ...this.#parts, pool: this.#parts.pool.callingFor(caller) });
  }

  /** Address by id of every node that is known. */
  nodes(): ReadonlyMap<string, string> {
    return this.#parts.peers.byId();
  }

  /** Id of the node at an address, as far as is known. */
  nameOf(address: string): string | undefined {
    return this.#parts.peers.nameOf(address);
  }

  /** Begins to look for the leader. */
  start(): void {
    this.#parts.leaders.start();
  }

  /** Closes the connections; calls under way go on to their end. */
  stop(): void {
    this.#parts.leaders.stop();
    this.#parts.pool.close();
  }

  /**
   * Tells the listener the state of the mesh and each newer one.
   * @returns the function that ends it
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
