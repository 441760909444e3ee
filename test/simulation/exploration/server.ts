// A server in the explorer: a core, a disk and a state machine, like the simulator's `SimNode` but without a
// clock. Each input is processed together with all its immediate effects.
import {
  InvariantViolation,
  type LogIndex,
  type MemberChange,
  type Membership,
  type Message,
  type NodeId,
  RaftCore,
  type RaftCoreOptions,
  type Ready,
  type Write,
} from "../../../src/raft/core/index.js";
import type { Invariants } from "../raft/invariants.js";
import { exposesCommit } from "../raft/observed.js";
import { checksum, encodeWrite, StateMachine } from "../raft/state-machine.js";
import { Violation } from "../raft/violation.js";
import { StoredLog } from "./stored-log.js";

/** A deferred call to the invariant checker, which has its own copy of the disk. */
export type Observation = (invariants: Invariants, disk: StoredLog) => void;

/** The effects of an input, in order. */
export interface Outcome {
  readonly sent: Message[];
  readonly observations: Observation[];
}

export type CoreSettings = Omit<
  RaftCoreOptions,
  "id" | "log" | "hardState" | "membership" | "applied"
>;

/** Maximum Ready batches per input. More means that the core never quiesces. */
const MAX_BATCHES = 100;
const COMMAND = [encodeWrite(0, 1, 0)];

export class Server {
  readonly disk = new StoredLog();
  /** Writes in flight, oldest first. */
  readonly writes: Write[] = [];
  core: RaftCore | undefined;
  machine = new StateMachine();

  /** If `isSlow` is true, each write waits for `finishWrite`. Otherwise it is durable immediately. */
  constructor(
    readonly id: NodeId,
    readonly bootstrap: Membership,
    readonly settings: CoreSettings,
    readonly isSlow: boolean,
  ) {}

  start(outcome: Outcome): void {
    const { id, bootstrap, disk } = this;
    const snapshot = disk.content.snapshot;
    this.machine =
      snapshot === undefined ? new StateMachine() : StateMachine.restore(snapshot.data);
    const applied = this.machine.appliedIndex as LogIndex;
    outcome.observations.push((invariants, checkerDisk) =>
      invariants.started(id, checkerDisk, bootstrap, applied),
    );
    this.#run(outcome, () => {
      this.core = new RaftCore({
        ...this.settings,
        id,
        log: disk,
        hardState: disk.hardState,
        membership: bootstrap,
        applied,
      });
    });
  }

  /** Restarts with only its disk and the first `keptWrites` writes that were in flight. */
  crash(keptWrites: number, outcome: Outcome): void {
    const { id } = this;
    for (const write of this.writes.splice(0).slice(0, keptWrites)) this.#persist(write, outcome);
    outcome.observations.push((invariants) => invariants.stopped(id));
    this.start(outcome);
  }

  receive(message: Message, outcome: Outcome): void {
    this.#run(outcome, (core) => core.step(message));
  }

  /** Makes the oldest write durable. */
  finishWrite(outcome: Outcome): void {
    this.#run(outcome, (core) => this.#finishWrite(core, outcome));
  }

  campaign(outcome: Outcome): void {
    this.#run(outcome, (core) => core.campaign());
  }

  tick(times: number, outcome: Outcome): void {
    for (let passed = 0; passed < times; passed += 1) this.#run(outcome, (core) => core.tick());
  }

  propose(outcome: Outcome): void {
    this.#call(outcome, (core) => core.propose(COMMAND));
  }

  change(changes: readonly MemberChange[], outcome: Outcome): void {
    this.#call(outcome, (core) => core.proposeMembership(changes));
  }

  transfer(to: NodeId, outcome: Outcome): void {
    this.#call(outcome, (core) => core.transferLeadership(to));
  }

  /** Snapshots the applied state and discards the log entries that the snapshot covers. */
  compact(outcome: Outcome): void {
    const { id, core, disk, machine } = this;
    const index = machine.appliedIndex as LogIndex;
    const term = disk.term(index);
    const membership = core?.membershipAt(index);
    if (term === undefined || membership === undefined || membership.voters.length === 0) return;
    const data = machine.serialize(0);
    const meta = { index, term, membership, sizeBytes: data.length, checksum: checksum(data) };
    outcome.observations.push((invariants) => invariants.snapshotTaken(id, meta));
    disk.compact(meta, data);
    this.#observeDisk(outcome);
  }

  /**
   * Reports the status first, so that existing commits are checked against the configuration in effect before
   * the call.
   */
  #call(outcome: Outcome, action: (core: RaftCore) => unknown): void {
    this.#run(outcome, (core) => {
      const status = core.status();
      outcome.observations.push((invariants) => invariants.statusReported(this.id, status));
      action(core);
    });
  }

  #run(outcome: Outcome, action: (core: RaftCore) => void): void {
    try {
      action(this.core as RaftCore);
      for (let batches = 0; this.core?.hasReady() === true; batches += 1) {
        if (batches > MAX_BATCHES) {
          throw new Violation("driver contract", `${this.id} never quiesces`);
        }
        this.#handleReady(this.core, this.core.ready(), outcome);
      }
    } catch (error) {
      if (!(error instanceof InvariantViolation)) throw error;
      throw new Violation("core threw", `${this.id}: ${error.message}`, { cause: error });
    }
  }

  #handleReady(core: RaftCore, ready: Ready, outcome: Outcome): void {
    const { id } = this;
    // These are immutable. Freezing lets server copies and the checker share them.
    for (const entry of ready.write?.entries ?? []) Object.freeze(entry);
    for (const message of ready.write?.messagesAfter ?? []) Object.freeze(message);
    const status = exposesCommit(ready) ? core.status() : undefined;
    outcome.observations.push((invariants) => invariants.handedOut(id, ready, status));
    this.#send(ready.messages, outcome);
    if (ready.write !== undefined) this.writes.push(ready.write);
    if (ready.restore !== undefined) {
      const { index } = ready.restore;
      this.machine = StateMachine.restore(this.disk.content.snapshot?.data ?? new Uint8Array());
      this.#observeApplied(index, outcome);
      core.applied(index);
    }
    for (const entry of ready.committed) {
      this.machine.apply(entry);
      this.#observeApplied(entry.index, outcome);
      core.applied(entry.index);
    }
    if (!this.isSlow) this.#finishWrite(core, outcome);
  }

  #finishWrite(core: RaftCore, outcome: Outcome): void {
    const write = this.writes.shift();
    if (write === undefined) return;
    this.#persist(write, outcome);
    core.persisted(write.sequence);
    this.#send(write.messagesAfter, outcome);
  }

  #persist(write: Write, outcome: Outcome): void {
    this.disk.put(write);
    this.#observeDisk(outcome);
  }

  #observeDisk(outcome: Outcome): void {
    const { content } = this.disk;
    outcome.observations.push((_, disk) => {
      disk.content = content;
    });
  }

  #observeApplied(index: LogIndex, outcome: Outcome): void {
    const { hash } = this.machine;
    outcome.observations.push((invariants) => invariants.applied(this.id, index, hash));
  }

  #send(messages: readonly Message[], outcome: Outcome): void {
    for (const message of messages) {
      outcome.sent.push(Object.freeze(message));
      outcome.observations.push((invariants) => invariants.messageSent(message));
    }
  }
}
