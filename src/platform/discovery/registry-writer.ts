// Keeps one node's record, and its mesh's formation record, in the registry for as long as the node
// lives: whatever Redis does in between, both are there again soon after it is back.
import { errorReplyOf } from "../redis/error-reply.js";
import type { RedisConnection } from "../redis/connection.js";
import type { BasicLogger } from "../telemetry/logger.js";
import { MeshMismatch, NodeReplaced } from "./errors.js";
import {
  decodeFormation,
  encodeFormation,
  type FormationMember,
  decodeNodeRecord,
  encodeNodeRecord,
  type NodeRecord,
} from "./records.js";
import type { HeartbeatReply, RegistryScripts } from "./registry-scripts.js";
import { SingleFlight } from "./single-flight.js";

/**
 * Heartbeats of which one writes all that belongs to a node, whatever is there; the others look whether its
 * record and the formation stand as they were.
 */
const BEATS_PER_WRITE = 5;

/** The mesh that a node's Raft state belongs to. */
export interface OwnMesh {
  readonly meshId: string;
  /** Of the node's log, see NodeRecord. */
  readonly incarnation?: number | undefined;
  /** Members to write into a formation record that is missing. */
  readonly members: readonly FormationMember[];
  /** Meshes that it has taken the place of after a disaster: their formation record gives way to its own. */
  readonly supersedes?: readonly string[];
}

export type RecordChange = Partial<Omit<NodeRecord, "id" | "meshId" | "incarnation">>;

export interface RegistryWriterOptions {
  readonly redis: RedisConnection;
  readonly scripts: RegistryScripts;
  /** Without meshId: that comes with `mesh` or with `adopt`. */
  readonly record: Omit<NodeRecord, "meshId">;
  /** Mesh of the Raft state that the node started with, if it had one. */
  readonly mesh: OwnMesh | undefined;
  readonly ttlMs: number;
  readonly heartbeatMs: number;
  readonly logger: BasicLogger;
}

export class RegistryWriter {
  readonly #options: RegistryWriterOptions;
  #current: NodeRecord;
  #mesh: OwnMesh | undefined;
  readonly #beats = new SingleFlight(() => this.#beat());
  readonly #onDue = (): void => this.#beatInBackground();
  #onSuperseded: (error: MeshMismatch) => void = () => undefined;
  #onRival: (rival: NodeRecord) => void = () => undefined;
  #unwatch: () => void = () => undefined;
  #refused: string | undefined;
  /** With which this node was last registered. */
  #knownMesh: string | undefined;
  /** What the registry had after the last write that it took. */
  #written: { readonly record: string; readonly formation: string | undefined } | undefined;
  #looks = 0;
  #timer: NodeJS.Timeout | undefined;
  /** Why this process is kept out of the registry. */
  #refusal: MeshMismatch | NodeReplaced | undefined;
  #stopped = false;

  constructor(options: RegistryWriterOptions) {
    this.#options = options;
    this.#mesh = options.mesh;
    const { meshId, incarnation } = options.mesh ?? {};
    this.#current = { ...options.record, meshId, incarnation };
  }

  /** What is, or will be when Redis is there, in the registry. */
  get record(): NodeRecord {
    return this.#current;
  }

  /** What a Redis that answers said to the last heartbeat in place of taking it, as when it is full. */
  get refusal(): string | undefined {
    return this.#refused;
  }

  /**
   * Registers, and again every heartbeat. Resolves after the first try, also where Redis did not
   * answer: the node goes on without it.
   * @throws MeshMismatch where the registry holds another mesh than the node's Raft state
   * @throws NodeReplaced where another node has joined under this one's name since
   */
  async start(): Promise<void> {
    this.#unwatch = this.#options.redis.onChange(({ connected }) => {
      if (connected) this.#beatInBackground();
    });
    this.#timer = setInterval(this.#onDue, this.#options.heartbeatMs);
    await this.#write();
  }

  /** Changes the record; the others hear of it at once. */
  async update(change: RecordChange): Promise<void> {
    this.#current = { ...this.#current, ...change };
    await this.#write();
  }

  /**
   * The node has Raft state from now on. Resolves after the first try; true where Redis has it, which
   * then tells this node from one that never had any.
   * @throws MeshMismatch where the registry holds another mesh
   */
  async adopt(mesh: OwnMesh): Promise<boolean> {
    this.setMesh(mesh);
    await this.#write();
    return this.#knownMesh === mesh.meshId;
  }

  /**
   * Calls the listener once another mesh has taken the place of this node's: whatever it acknowledged from
   * then on would be lost.
   */
  onSuperseded(listener: (error: MeshMismatch) => void): void {
    this.#onSuperseded = listener;
    if (isSuperseded(this.#refusal)) listener(this.#refusal);
  }

  /** Calls the listener with each record of another process that this node's was put in the place of. */
  onRival(listener: (rival: NodeRecord) => void): void {
    this.#onRival = listener;
  }

  /** Members for a formation record that has to be written again; call it when they change. */
  setMesh(mesh: OwnMesh): void {
    this.#mesh = mesh;
    const { meshId, incarnation } = mesh;
    this.#current = { ...this.#current, meshId, incarnation };
  }

  /** Takes the record away, if Redis is there, and stops. Never rejects. */
  async stop(): Promise<void> {
    if (this.#stopped) return;
    this.#stopped = true;
    clearInterval(this.#timer);
    this.#unwatch();
    // A heartbeat under way would put the record back.
    await this.#beats.run();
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
    await this.#beats.run();
    if (this.#refusal !== undefined) throw this.#refusal;
  }

  #beatInBackground(): void {
    // Rejections are handled in beat().
    void this.#beats.run();
  }

  async #beat(): Promise<void> {
    if (this.#stopped) return;
    const mesh = this.#mesh;
    const current = this.#current;
    const record = encodeNodeRecord(current);
    try {
      if (await this.#stands(record)) return;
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
      this.#refused = undefined;
      if (reply.kind === "registered") {
        this.#knownMesh = mesh?.meshId;
        this.#written = { record, formation: reply.found };
        this.#looks = 0;
      }
      this.#note(this.#rejectionOf(reply, mesh));
      const before = decodeNodeRecord(reply.before ?? "");
      if (before !== undefined && !isOfOneProcess(before, current)) this.#onRival(before);
    } catch (error) {
      this.#noteFailure(error);
    }
  }

  /** Keeps the record alive; false where there may be something to write. */
  async #stands(record: string): Promise<boolean> {
    const written = this.#written;
    if (written?.record !== record || ++this.#looks >= BEATS_PER_WRITE) return false;
    const { id } = this.#current;
    const found = await this.#options.scripts.prolong(id, this.#options.ttlMs);
    return found.record === record && (found.formation ?? undefined) === written.formation;
  }

  #noteFailure(error: unknown): void {
    const before = this.#refused;
    this.#refused = errorReplyOf(error);
    if (this.#refused === undefined || this.#refused === before) {
      this.#options.logger.debug({ err: error }, "registry: heartbeat failed");
    } else {
      this.#options.logger.warn(
        { reason: this.#refused },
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

  #note(refusal: MeshMismatch | NodeReplaced | undefined): void {
    const before = this.#refusal;
    this.#refusal = refusal;
    if (refusal === undefined || refusal.message === before?.message) return;
    this.#options.logger.error({ reason: refusal.message }, "registry: registration failed");
    if (isSuperseded(refusal)) this.#onSuperseded(refusal);
  }
}

function isSuperseded(refusal: Error | undefined): refusal is MeshMismatch {
  return refusal instanceof MeshMismatch && refusal.isSuperseded;
}

function isOfOneProcess(one: NodeRecord, other: NodeRecord): boolean {
  return one.host === other.host && one.pid === other.pid && one.startedAtMs === other.startedAtMs;
}

function formationOf({ meshId, members, supersedes }: OwnMesh): string {
  return encodeFormation({ meshId, members, supersedes, rewritten: true });
}
