// Drives a simulated server's state machine. It applies entries in order, optionally after a delay, restores
// received snapshots and takes local ones.
import type { Entry, LogIndex, NodeId, SnapshotMeta } from "../../../src/raft/core/index.js";
import type { Disk } from "./disk.js";
import type { EventQueue, TimeUs } from "./event-queue.js";
import type { Invariants } from "./invariants.js";
import type { OpenRequests } from "./open-requests.js";
import type { Prng } from "./prng.js";
import { checksum, StateMachine } from "./state-machine.js";
import type { Trace } from "./trace.js";
import { Violation } from "./violation.js";

export interface ApplierSettings {
  readonly meanApplyUs: TimeUs;
  /** Number of entries between snapshots. */
  readonly snapshotEvery: number;
  readonly snapshotPaddingBytes: number;
  /** Entries kept before a snapshot for followers that lag slightly. */
  readonly keepEntries: number;
  /** The state machine survives a crash, as one that lives in another process does. */
  readonly isMachineDurable: boolean;
}

/** The part of the core that the applier uses. */
interface AppliedCore {
  applied(index: LogIndex): void;
  membershipAt(index: LogIndex): SnapshotMeta["membership"] | undefined;
}

interface World {
  readonly events: EventQueue;
  readonly invariants: Invariants;
  readonly trace: Trace;
}

export class Applier {
  readonly #id: NodeId;
  readonly #disk: Disk;
  readonly #settings: ApplierSettings;
  readonly #prng: Prng;
  readonly #openRequests: OpenRequests;
  readonly #world: World;
  readonly #withCore: (action: (core: AppliedCore) => void) => void;
  /** Mean delay between delivering and applying an entry. 0 applies immediately. */
  meanApplyUs: TimeUs;
  /** If false, the node keeps its whole log. */
  takesSnapshots = true;
  #machine = new StateMachine();
  #snapshotIndex = 0;
  #queue: ((core: AppliedCore) => void)[] = [];
  #generation = 0;

  constructor(
    id: NodeId,
    disk: Disk,
    settings: ApplierSettings,
    prng: Prng,
    openRequests: OpenRequests,
    world: World,
    /** Runs a function as an input to the node, if the node is up. */
    withCore: (action: (core: AppliedCore) => void) => void,
  ) {
    this.#id = id;
    this.#disk = disk;
    this.#settings = settings;
    this.#prng = prng;
    this.#openRequests = openRequests;
    this.#world = world;
    this.#withCore = withCore;
    this.meanApplyUs = settings.meanApplyUs;
  }

  get machine(): StateMachine {
    return this.#machine;
  }

  /** Initialises the state machine when the node starts. */
  start(): void {
    const snapshot = this.#disk.snapshot();
    if (!this.#settings.isMachineDurable || this.#machine.appliedIndex < (snapshot?.index ?? 0)) {
      this.#machine =
        snapshot === undefined
          ? new StateMachine()
          : StateMachine.restore(this.#disk.snapshotData(snapshot));
    }
    this.#snapshotIndex = snapshot?.index ?? 0;
  }

  stop(): void {
    this.#generation += 1;
    this.#queue = [];
  }

  /** Replaces the state machine with a snapshot from disk. */
  restore(core: AppliedCore, meta: SnapshotMeta): void {
    // Read immediately, because a later snapshot may replace it on disk before the queued task runs.
    const data = this.#disk.snapshotData(meta);
    this.#enqueue(core, (currentCore) => {
      this.#machine = StateMachine.restore(data);
      this.#snapshotIndex = meta.index;
      this.#world.invariants.applied(this.#id, this.#machine.appliedIndex, this.#machine.hash);
      this.#openRequests.recordRestored(meta.index);
      currentCore.applied(meta.index);
    });
  }

  apply(core: AppliedCore, committed: readonly Entry[]): void {
    const last = committed.at(-1);
    if (last === undefined) return;
    this.#enqueue(core, (currentCore) => {
      for (const entry of committed) {
        this.#machine.apply(entry);
        this.#world.invariants.applied(this.#id, entry.index, this.#machine.hash);
        this.#openRequests.markApplied(entry.index, entry.term);
      }
      this.#world.trace.record("applied", last.index, this.#machine.hash);
      currentCore.applied(last.index);
      const isDue = last.index - this.#snapshotIndex >= this.#settings.snapshotEvery;
      if (isDue && this.takesSnapshots) {
        this.#takeSnapshot(currentCore, last);
      }
    });
  }

  #enqueue(core: AppliedCore, task: (core: AppliedCore) => void): void {
    if (this.meanApplyUs === 0 && this.#queue.length === 0) {
      task(core);
      return;
    }
    this.#queue.push(task);
    if (this.#queue.length === 1) this.#scheduleNext();
  }

  #scheduleNext(): void {
    const generation = this.#generation;
    this.#world.events.after(this.#prng.exponential(this.meanApplyUs), () => {
      if (generation !== this.#generation) return;
      this.#withCore((core) => {
        if (generation !== this.#generation) return;
        this.#queue.shift()?.(core);
        this.#openRequests.respondToReads(this.#machine.appliedIndex);
        if (this.#queue.length > 0) this.#scheduleNext();
      });
    });
  }

  #takeSnapshot(core: AppliedCore, { index, term }: Entry): void {
    if (index <= (this.#disk.snapshot()?.index ?? 0)) return;
    const membership = core.membershipAt(index);
    if (membership === undefined) {
      throw new Violation("driver contract", `${this.#id}: no membership at applied ${index}`);
    }
    // A joining server has no configuration before the first one in its log.
    if (membership.voters.length === 0) return;
    const data = this.#machine.serialize(this.#settings.snapshotPaddingBytes);
    const meta = { index, term, membership, sizeBytes: data.length, checksum: checksum(data) };
    this.#snapshotIndex = index;
    this.#world.invariants.snapshotTaken(this.#id, meta);
    this.#disk.saveSnapshot(meta, data, () => {
      this.#world.trace.record("snapshot", index, meta.checksum);
      this.#world.trace.log(this.#id, () => `has saved snapshot ${index} to disk`);
      this.#disk.compact(index - this.#settings.keepEntries);
    });
  }
}
