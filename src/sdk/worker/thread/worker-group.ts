// Lets the workers of one thread share a work stream and their presence streams, so that the thread proves its
// liveness once for all of them.
import { MAX_STREAM_WORKERS } from "../../../contract/worker-protocol.js";
import { grpcDialer } from "../../../worker/presence/grpc-dialer.js";
import { PresenceStreams } from "../../../worker/presence/presence-streams.js";
import { type MeshConnectionOptions, NodeStream, type StreamMember } from "./node-stream.js";

/** A worker's use of crash detection. See `PresenceStreamsOptions`. */
export interface Witnessed {
  readonly workerId: string;
  readonly isNeeded: () => boolean;
  readonly onEstablished: () => void;
  readonly onUncovered: () => void;
}

/** The streams that some workers have in common. */
interface Link {
  readonly stream: NodeStream;
  readonly witnessed: Map<StreamMember, Witnessed>;
  presence?: PresenceStreams | undefined;
}

export class WorkerGroup {
  readonly #mesh: MeshConnectionOptions;
  readonly #mayShare: boolean;
  readonly #links = new Set<Link>();
  readonly #linkOf = new Map<StreamMember, Link>();

  /** @param mayShare false for a worker that is alone in its thread */
  constructor(mesh: MeshConnectionOptions, { mayShare = true } = {}) {
    this.#mesh = mesh;
    this.#mayShare = mayShare;
  }

  add(member: StreamMember): void {
    const link =
      this.#links.values().find(({ stream }) => stream.members.size < MAX_STREAM_WORKERS) ??
      this.#createLink();
    this.#linkOf.set(member, link);
    link.stream.add(member);
  }

  /** This looks like a crash to the witnesses, unless the worker has left them. See `NodeStream.remove`. */
  remove(member: StreamMember): Promise<void> | undefined {
    const link = this.#linkOf.get(member);
    const closed = link?.stream.remove(member);
    this.stopWitnessing(member);
    this.#linkOf.delete(member);
    if (link?.stream.members.size === 0) this.#links.delete(link);
    return closed;
  }

  streamOf(member: StreamMember): NodeStream | undefined {
    return this.#linkOf.get(member)?.stream;
  }

  isWitnessed(member: StreamMember): boolean {
    return this.#linkOf.get(member)?.witnessed.has(member) === true;
  }

  startWitnessing(member: StreamMember, worker: Witnessed): void {
    const link = this.#linkOf.get(member);
    if (link === undefined) return;
    const { stream, witnessed } = link;
    witnessed.set(member, worker);
    link.presence?.add(worker.workerId);
    link.presence ??= new PresenceStreams({
      workerId: worker.workerId,
      mayShare: this.#mayShare,
      addresses: () => stream.nodes,
      dial: grpcDialer(this.#mesh.channel),
      monotonicMs: () => performance.now(),
      responseMs: () => stream.responseMs,
      isNeeded: () => witnessed.values().some((one) => one.isNeeded()),
      onEstablished: (workerIds) => {
        const established = new Set(workerIds);
        for (const one of witnessed.values())
          if (established.has(one.workerId)) one.onEstablished();
      },
      onUncovered: () => {
        for (const one of witnessed.values()) one.onUncovered();
      },
    });
  }

  /** See `PresenceStreams.wake`. */
  wakeWitnesses(member: StreamMember): Promise<void> | undefined {
    return this.#linkOf.get(member)?.presence?.wake();
  }

  /** @param isLeaving notifies the witnesses that this is not a crash */
  stopWitnessing(member: StreamMember, { isLeaving = false } = {}): void {
    const link = this.#linkOf.get(member);
    const worker = link?.witnessed.get(member);
    if (link === undefined || worker === undefined) return;
    link.witnessed.delete(member);
    link.presence?.remove(worker.workerId, isLeaving);
    if (link.witnessed.size === 0) link.presence = undefined;
  }

  #createLink(): Link {
    const stream = new NodeStream({ ...this.#mesh, random: Math.random, mayShare: this.#mayShare });
    const link: Link = { stream, witnessed: new Map() };
    this.#links.add(link);
    return link;
  }
}
