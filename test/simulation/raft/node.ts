// Simulates one server. It drives a core according to the `Ready` contract, with a faulty disk and network.
import {
  logIndex,
  type Membership,
  type Message,
  type NodeId,
  type RaftCore,
  type RaftCoreOptions,
  type Ready,
  type SoftState,
  type Write,
} from "../../../src/raft/core/index.js";
import { Applier, type ApplierSettings } from "./applier.js";
import { type Disk, HEALTHY_DISK, StorageCorrupt, type WriteOutcome } from "./disk.js";
import type { EventQueue } from "./event-queue.js";
import type { Invariants } from "./invariants.js";
import { exposesCommit } from "./observed.js";
import { OpenRequests, type ProposalOutcome } from "./open-requests.js";
import type { Prng } from "./prng.js";
import type { StateMachine } from "./state-machine.js";
import { describeMessage, describeReady, describeWrite, type Trace } from "./trace.js";
import { Violation } from "./violation.js";

const MAX_SLACK_TICKS = 30;

/** The core's public interface. The checkers' own tests substitute broken cores. */
export type Core = Pick<RaftCore, keyof RaftCore>;
export type CoreFactory = (options: RaftCoreOptions) => Core;

export interface NodeSettings extends ApplierSettings {
  readonly tickUs: number;
  readonly prng: Prng;
  readonly core: Omit<RaftCoreOptions, "id" | "log" | "hardState" | "membership" | "applied">;
}

/** The simulation services that a node uses. */
export interface NodeEnvironment {
  readonly events: EventQueue;
  readonly invariants: Invariants;
  readonly trace: Trace;
  readonly createCore: CoreFactory;
  readonly send: (message: Message) => void;
}

/** "broken" is permanent: the node detected data loss on its disk. */
export type NodeState = "up" | "down" | "broken";

/** More batches than this from one input mean that the core never becomes idle. */
const MAX_BATCHES_PER_INPUT = 1_000;
/** Maximum number of inputs queued for a paused node. Further inputs are dropped. */
const MAX_INBOX = 2_000;

export class SimNode {
  readonly #bootstrap: Membership;
  readonly #settings: NodeSettings;
  readonly #environment: NodeEnvironment;
  state: NodeState = "down";
  softState: SoftState | undefined;
  /** This node's tick length as a multiple of the nominal one. */
  clockRate = 1;
  #core: Core | undefined;
  readonly #applier: Applier;
  #isPaused = false;
  #inbox: (() => void)[] = [];
  readonly #openRequests = new OpenRequests();
  #generation = 0;

  constructor(
    readonly id: NodeId,
    readonly number: number,
    readonly disk: Disk,
    bootstrap: Membership,
    settings: NodeSettings,
    environment: NodeEnvironment,
  ) {
    this.#bootstrap = bootstrap;
    this.#settings = settings;
    this.#environment = environment;
    const input = (action: (core: Core) => void): void => this.#handleInput(action);
    this.#applier = new Applier(
      id,
      disk,
      settings,
      settings.prng,
      this.#openRequests,
      environment,
      input,
    );
  }

  get machine(): StateMachine {
    return this.#applier.machine;
  }

  get isPaused(): boolean {
    return this.#isPaused;
  }

  get isLeader(): boolean {
    return this.state === "up" && this.softState?.role === "leader";
  }

  start(): void {
    if (this.state !== "down") return;
    const environment = this.#environment;
    const { disk } = this;
    this.#generation += 1;
    try {
      disk.check();
    } catch (error) {
      if (!(error instanceof StorageCorrupt)) throw error;
      this.#markBroken(error);
      return;
    }
    this.#applier.start();
    const applied = this.machine.appliedIndex;
    environment.trace.record("start", this.number, disk.lastIndex());
    environment.trace.log(this.id, () => {
      const { term, vote, commit } = disk.hardState;
      const log = `log ${disk.firstIndex()}..${disk.lastIndex()}`;
      return `starts: t${term} vote=${vote ?? "-"} commit=${commit} ${log} applied=${applied}`;
    });
    this.state = "up";
    this.softState = undefined;
    environment.invariants.started(this.id, disk, this.#bootstrap, applied);
    this.#run(() => {
      this.#core = environment.createCore({
        ...this.#settings.core,
        id: this.id,
        log: disk,
        hardState: disk.hardState,
        membership: this.#bootstrap,
        applied: logIndex(applied),
      });
    });
    this.#scheduleTick(this.#generation);
  }

  /** Stops immediately. Unsynced data may be lost, and pending requests are abandoned. */
  crash(reason: string): void {
    if (this.state !== "up") return;
    this.#environment.trace.record("crash", this.number, this.#generation);
    this.#environment.trace.log(this.id, () => `crashes: ${reason}`);
    this.#stop();
    this.state = "down";
  }

  pause(): void {
    if (this.state === "up") this.#isPaused = true;
  }

  /** Resumes and processes the queued inputs. */
  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    const inbox = this.#inbox;
    this.#inbox = [];
    for (const input of inbox) input();
  }

  /** Clears the node's faults, and starts it if it is down. */
  heal(): void {
    this.clockRate = 1;
    this.disk.conditions = HEALTHY_DISK;
    this.#applier.meanApplyUs = 0;
    this.resume();
    this.start();
  }

  /** Stops taking snapshots, and therefore compacting. */
  disableSnapshots(): void {
    this.#applier.takesSnapshots = false;
  }

  receive(message: Message): void {
    this.#handleInput((core) => {
      this.#environment.trace.record(message.kind, this.number, message.term);
      this.#environment.trace.log(this.id, () => `got ${message.from} ${describeMessage(message)}`);
      core.step(message);
    });
  }

  /** Calls `action` on the core. Returns undefined if the node is not running or is paused. */
  call<Result>(action: (core: Core) => Result): Result | undefined {
    if (this.state !== "up" || this.#isPaused) return undefined;
    return this.#run((core) => {
      // Check the commit index before `action` can change the configuration that decided it.
      this.#environment.invariants.statusReported(this.id, core.status());
      return action(core);
    });
  }

  /**
   * Proposes commands and returns false if they are rejected. `done` is called once for each accepted command.
   */
  propose(
    commands: readonly Uint8Array[],
    done: (position: number, outcome: ProposalOutcome) => void,
  ): boolean {
    let isAccepted = false;
    this.call((core) => {
      const result = core.propose(commands);
      if (result.kind === "refused") return;
      isAccepted = true;
      this.#environment.trace.record("propose", this.number, result.index);
      this.#environment.trace.log(this.id, () => `proposes ${commands.length} at ${result.index}`);
      for (let position = 0; position < commands.length; position += 1) {
        const index = result.index + position;
        this.#openRequests.addProposal(index, result.term, (outcome) => done(position, outcome));
      }
    });
    return isAccepted;
  }

  /** Requests a read index and calls `done` once it is applied, or with undefined if the read fails. */
  readIndex(done: (index: number | undefined) => void): boolean {
    const isAccepted = this.call((core) => {
      this.#environment.trace.log(this.id, () => "requests a read index");
      core.readIndex(this.#openRequests.addRead(this.#environment.invariants.global.commit, done));
      return true;
    });
    return isAccepted === true;
  }

  #scheduleTick(generation: number): void {
    const { events, trace } = this.#environment;
    let elapsedTicks = 0;
    let slackTicks = 0;
    const tick = (): void => {
      if (generation !== this.#generation || this.state !== "up") return;
      events.after(this.#settings.tickUs * this.clockRate, tick);
      elapsedTicks += 1;
      // A timer that expires repeatedly during a pause fires once on resume.
      if (this.#isPaused && elapsedTicks > 1) return;
      this.#handleInput((core) => {
        trace.record("tick", this.number, 0);
        // Like a real node, it has slack after a pause. That must never affect safety.
        slackTicks = Math.max(slackTicks - 1, Math.min(elapsedTicks - 1, MAX_SLACK_TICKS));
        core.setSlack(slackTicks);
        core.tick(elapsedTicks);
        elapsedTicks = 0;
      });
    };
    events.after(this.#settings.tickUs * this.clockRate * this.#settings.core.random(), tick);
  }

  #handleInput(action: (core: Core) => void): void {
    if (this.state !== "up") return;
    if (!this.#isPaused) {
      this.#run(action);
      return;
    }
    const generation = this.#generation;
    if (this.#inbox.length >= MAX_INBOX) return;
    this.#inbox.push(() => {
      if (generation === this.#generation) this.#handleInput(action);
    });
  }

  /** Runs an input and processes all resulting batches. */
  #run<Result>(action: (core: Core) => Result): Result | undefined {
    try {
      const result = action(this.#core as Core);
      this.#processBatches();
      return result;
    } catch (error) {
      if (error instanceof StorageCorrupt) {
        this.#stop();
        this.#markBroken(error);
        return undefined;
      }
      if (error instanceof Violation) throw error;
      const message = error instanceof Error ? error.message : String(error);
      throw new Violation("core threw", `${this.id}: ${message}`, { cause: error });
    }
  }

  #processBatches(): void {
    let batches = 0;
    while (this.#core?.hasReady() === true) {
      const ready = this.#core.ready();
      // Batches with committed entries do not count, because a long log needs many.
      if (ready.committed.length === 0) batches += 1;
      if (batches > MAX_BATCHES_PER_INPUT) {
        throw new Violation("driver contract", `${this.id} never becomes idle`);
      }
      this.#processReady(this.#core, ready);
    }
  }

  #processReady(core: Core, ready: Ready): void {
    const { invariants, trace } = this.#environment;
    for (const line of trace.hasListener ? describeReady(ready) : [])
      trace.log(this.id, () => line);
    invariants.handedOut(this.id, ready, exposesCommit(ready) ? core.status() : undefined);
    if (ready.softState !== undefined) this.softState = ready.softState;
    for (const message of ready.messages) invariants.messageSent(message);
    this.#sendAll(ready.messages);
    if (ready.write !== undefined) this.#write(ready.write);
    if (ready.restore !== undefined) this.#applier.restore(core, ready.restore);
    this.#applier.apply(core, ready.committed);
    for (const { requestId, readIndex } of ready.reads) {
      trace.log(this.id, () => `gets read index ${readIndex ?? "none"}`);
      const commitAtRequest = this.#openRequests.recordReadIndex(requestId, readIndex);
      if (readIndex !== undefined) invariants.readServed(this.id, readIndex, commitAtRequest);
    }
    this.#openRequests.respondToReads(this.machine.appliedIndex);
  }

  #sendAll(messages: readonly Message[]): void {
    const { trace, send } = this.#environment;
    for (const message of messages) {
      trace.log(this.id, () => describeMessage(message));
      send(message);
    }
  }

  #write(write: Write): void {
    const generation = this.#generation;
    this.#environment.trace.log(this.id, () => describeWrite(write));
    this.disk.submit(write, (outcome) => {
      if (generation !== this.#generation) return;
      if (outcome === "sync-failed") {
        this.crash("a sync failed");
        return;
      }
      // Check the messages now that the write is durable. A paused node sends them later.
      for (const message of write.messagesAfter) this.#environment.invariants.messageSent(message);
      this.#handleInput((core) => this.#onPersisted(core, write, outcome));
    });
  }

  #onPersisted(core: Core, write: Write, outcome: WriteOutcome): void {
    this.#environment.trace.record("persisted", this.number, write.sequence);
    this.#environment.trace.log(this.id, () => `has #${write.sequence} on disk`);
    if (outcome === "snapshot-corrupt") {
      this.#environment.invariants.snapshotWasCorrupt(this.id, this.#bootstrap);
      core.persistedButSnapshotCorrupt(write.sequence);
    } else {
      core.persisted(write.sequence);
    }
    this.#sendAll(write.messagesAfter);
  }

  #stop(): void {
    this.#generation += 1;
    this.#core = undefined;
    this.#isPaused = false;
    this.#inbox = [];
    this.softState = undefined;
    this.disk.crash();
    this.#applier.stop();
    this.#environment.invariants.stopped(this.id);
    this.#openRequests.abandon();
  }

  #markBroken(error: StorageCorrupt): void {
    this.state = "broken";
    this.#environment.trace.record("broken", this.number, this.#generation);
    this.#environment.trace.log(
      this.id,
      () => `stays down because its storage is corrupt: ${error.message}`,
    );
  }
}
