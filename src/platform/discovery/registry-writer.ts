// Keeps a node's record and its mesh's formation record in the registry while the node runs. Both are restored
// soon after Redis recovers from an outage or data loss.
import { repeat, type StopRepeating } from "../timers/repeat.js";
import { errorReplyOf } from "../redis/error-reply.js";
import { MeshMismatch, NodeReplaced } from "./errors.js";
import {
  decodeFormation,
  encodeFormation,
  type FormationMember,
  decodeNodeRecord,
  encodeNodeRecord,
  type NodeRecord,
} from "./records.js";
import type { HeartbeatReply, RegistryContext } from "./registry-scripts.js";
import { SingleFlight } from "../collections/single-flight.js";

/**
 * One in this many heartbeats does a full write. The others renew the TTL and check that the node and formation
 * records are unchanged.
 */
const HEARTBEATS_PER_WRITE = 5;

/** The mesh that a node's Raft state belongs to. */
export interface OwnMesh {
  readonly meshId: string;
  /** Incarnation of the node's log. See NodeRecord. */
  readonly incarnation?: number | undefined;
  /** Members to write if the formation record is missing. */
  readonly members: readonly FormationMember[];
  /** Meshes that this one replaced in disaster recovery. Their formation record may be overwritten. */
  readonly supersedes?: readonly string[];
}

export type RecordChange = Partial<Omit<NodeRecord, "id" | "meshId" | "incarnation">>;

export class RegistryWriter {
  readonly #options: RegistryContext;
  #current: NodeRecord;
  #mesh: OwnMesh | undefined;
  readonly #heartbeats = new SingleFlight(() => this.#heartbeat());
  /** `#heartbeat` handles its own failures. */
  readonly #heartbeatInBackground = (): void => void this.#heartbeats.run();
  #onSuperseded: (error: MeshMismatch) => void = () => undefined;
  #onDuplicateNode: (otherRecord: NodeRecord) => void = () => undefined;
  #unwatch: () => void = () => undefined;
  #lastErrorReply: string | undefined;
  /** The mesh ID in the last successful registration. */
  #registeredMeshId: string | undefined;
  /** The registry's content after the last accepted write. */
  #written: { readonly record: string; readonly formation: string | undefined } | undefined;
  #heartbeatsSinceWrite = 0;
  #stopHeartbeats: StopRepeating | undefined;
  /** Why registration was rejected. */
  #registrationError: MeshMismatch | NodeReplaced | undefined;
  #stopped = false;

  /** @param mesh the mesh of the Raft state that the node started with, if it had one */
  constructor(options: RegistryContext, record: NodeRecord, mesh: OwnMesh | undefined) {
    this.#options = options;
    this.#mesh = mesh;
    this.#current = { ...record, meshId: mesh?.meshId, incarnation: mesh?.incarnation };
  }

  /** The current record, which may not have been written to Redis yet. */
  get record(): NodeRecord {
    return this.#current;
  }

  /** The error of the last heartbeat that Redis responded to, for example because it is full. */
  get lastErrorReply(): string | undefined {
    return this.#lastErrorReply;
  }

  /**
   * Registers the node and starts heartbeats. Resolves after the first attempt even if Redis is unavailable,
   * because the node can run without it.
   * @throws MeshMismatch if the registry holds a different mesh from the node's Raft state
   * @throws NodeReplaced if another node has since joined with this ID
   */
  async start(): Promise<void> {
    this.#unwatch = this.#options.redis.onChange(({ connected }) => {
      if (connected) this.#heartbeatInBackground();
    });
    this.#stopHeartbeats = repeat(this.#heartbeatInBackground, this.#options.heartbeatMs);
    await this.#write();
  }

  /** Updates the record and notifies other nodes immediately. */
  async update(change: RecordChange): Promise<void> {
    this.#current = { ...this.#current, ...change };
    await this.#write();
  }

  /**
   * Records that the node now has Raft state, which distinguishes it from a node that never had any. Resolves
   * after the first attempt, with true if Redis stored it.
   * @throws MeshMismatch if the registry holds a different mesh
   */
  async adopt(mesh: OwnMesh): Promise<boolean> {
    this.setMesh(mesh);
    await this.#write();
    return this.#registeredMeshId === mesh.meshId;
  }

  /**
   * Calls the listener when another mesh replaces this node's. Any write that the node acknowledged after that
   * would be lost.
   */
  onSuperseded(listener: (error: MeshMismatch) => void): void {
    this.#onSuperseded = listener;
    if (isSuperseded(this.#registrationError)) listener(this.#registrationError);
  }

  /** Calls the listener whenever this node overwrites another process's record. */
  onDuplicateNode(listener: (otherRecord: NodeRecord) => void): void {
    this.#onDuplicateNode = listener;
  }

  /** Sets the members used to rewrite a missing formation record. Call it when they change. */
  setMesh(mesh: OwnMesh): void {
    this.#mesh = mesh;
    const { meshId, incarnation } = mesh;
    this.#current = { ...this.#current, meshId, incarnation };
  }

  /** Stops heartbeats and removes the record if Redis is available. Never rejects. */
  async stop(): Promise<void> {
    if (this.#stopped) return;
    this.#stopped = true;
    this.#stopHeartbeats?.();
    this.#unwatch();
    // A heartbeat in flight would restore the record.
    await this.#heartbeats.run();
    try {
      await this.#options.scripts.unregister(this.#current.id, encodeNodeRecord(this.#current));
    } catch (error) {
      this.#options.logger.debug(
        { err: error },
        "registry: failed to unregister, the record will expire",
      );
    }
  }

  async #write(): Promise<void> {
    await this.#heartbeats.run();
    if (this.#registrationError !== undefined) throw this.#registrationError;
  }

  async #heartbeat(): Promise<void> {
    if (this.#stopped) return;
    const mesh = this.#mesh;
    const current = this.#current;
    const record = encodeNodeRecord(current);
    try {
      if (await this.#tryRenew(record)) {
        this.#lastErrorReply = undefined;
        return;
      }
      this.#written = undefined;
      const reply = await this.#options.scripts.heartbeat({
        id: current.id,
        record,
        ttlMs: this.#options.ttlMs,
        meshId: mesh?.meshId,
        formation: mesh === undefined ? undefined : formationOf(mesh),
        supersedes: mesh?.supersedes ?? [],
        incarnation: current.incarnation ?? 0,
      });
      this.#lastErrorReply = undefined;
      if (reply.kind === "registered") {
        this.#registeredMeshId = mesh?.meshId;
        // While this node waits to join, the record may be a member's, which it must not renew.
        const isJoining = mesh === undefined && reply.found !== undefined;
        if (!isJoining) this.#written = { record, formation: reply.found };
        this.#heartbeatsSinceWrite = 0;
      }
      this.#recordRegistrationError(this.#rejectionOf(reply, mesh));
      const previous = decodeNodeRecord(reply.before ?? "");
      if (previous !== undefined && !isSameProcess(previous, current))
        this.#onDuplicateNode(previous);
    } catch (error) {
      this.#recordFailure(error);
    }
  }

  /** Renews the record. Returns false if a full write may be needed. */
  async #tryRenew(record: string): Promise<boolean> {
    const written = this.#written;
    if (written?.record !== record || ++this.#heartbeatsSinceWrite >= HEARTBEATS_PER_WRITE)
      return false;
    const { id } = this.#current;
    const found = await this.#options.scripts.renew(id, this.#options.ttlMs);
    return found.record === record && (found.formation ?? undefined) === written.formation;
  }

  #recordFailure(error: unknown): void {
    const previous = this.#lastErrorReply;
    // A connection that is closed after a rejection must not hide it.
    this.#lastErrorReply = errorReplyOf(error) ?? previous;
    if (this.#lastErrorReply === previous) {
      this.#options.logger.debug({ err: error }, "registry: heartbeat failed");
    } else {
      this.#options.logger.warn(
        { reason: this.#lastErrorReply },
        "registry: Redis rejected the heartbeat",
      );
    }
  }

  #rejectionOf(
    { kind, found }: HeartbeatReply,
    mesh: OwnMesh | undefined,
  ): MeshMismatch | NodeReplaced | undefined {
    if (kind === "registered" || mesh === undefined) return undefined;
    const { id } = this.#current;
    if (kind === "replaced") return new NodeReplaced(id, decodeNodeRecord(found ?? "")?.address);
    const formation = decodeFormation(found ?? "");
    const isSuperseded = formation?.supersedes?.includes(mesh.meshId) ?? false;
    return new MeshMismatch(id, mesh.meshId, formation?.meshId ?? "(unreadable)", isSuperseded);
  }

  #recordRegistrationError(registrationError: MeshMismatch | NodeReplaced | undefined): void {
    const previous = this.#registrationError;
    this.#registrationError = registrationError;
    if (registrationError === undefined || registrationError.message === previous?.message) return;
    this.#options.logger.error(
      { reason: registrationError.message },
      "registry: registration failed",
    );
    if (isSuperseded(registrationError)) this.#onSuperseded(registrationError);
  }
}

function isSuperseded(registrationError: Error | undefined): registrationError is MeshMismatch {
  return registrationError instanceof MeshMismatch && registrationError.isSuperseded;
}

function isSameProcess(one: NodeRecord, other: NodeRecord): boolean {
  return one.host === other.host && one.pid === other.pid && one.startedAtMs === other.startedAtMs;
}

function formationOf({ meshId, members, supersedes }: OwnMesh): string {
  return encodeFormation({ meshId, members, supersedes, rewritten: true });
}
