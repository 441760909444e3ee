// Runs a Raft node in the simulator, with its disk and state machine. It sees nothing of the node's messages.
import { PropertyViolation } from "../../check/properties.js";
import type { NodeView } from "../../check/verdict.js";
import type {
  Entry,
  PersistentState,
  RaftHost,
  RaftNode,
  Snapshot,
  Status,
} from "../../interfaces/raft.js";
import { expectValue, isCount, isObject } from "../../simulator/describe.js";
import { SimProcess } from "../../simulator/process.js";
import type { World } from "../../simulator/world.js";
import { copyEntry, Disk } from "./disk.js";
import type { SafetyChecker } from "./safety.js";

export interface ServerOptions {
  readonly create: (host: RaftHost) => RaftNode;
  readonly peers: readonly string[];
  readonly safety: SafetyChecker;
  /** Applied entries between snapshots. */
  readonly snapshotEvery: number;
  readonly onStatusChange: () => void;
}

/** Reached only if every response triggers another request. */
const MAX_MESSAGES_PER_SECOND = 4_000;
const ROLES: readonly unknown[] = ["follower", "candidate", "leader"];

export class Server {
  readonly process: SimProcess<RaftNode>;
  status: Status = { role: "follower", term: 0 };
  disk = new Disk({ currentTerm: 0, votedFor: null, log: [] });
  appliedIndex = 0;
  #restoredIndex = 0;
  readonly #world: World;
  readonly #options: ServerOptions;

  constructor(
    readonly id: string,
    world: World,
    options: ServerOptions,
  ) {
    this.#world = world;
    this.#options = options;
    this.process = new SimProcess(id, world, {
      create: (host) => {
        this.appliedIndex = this.#restoredIndex = 0;
        this.status = { role: "follower", term: this.disk.state.currentTerm };
        options.onStatusChange();
        return options.create({
          ...host,
          peers: [...options.peers],
          load: () => new Disk(this.disk.state).state,
          save: this.process.effect((state) => this.#save(state)),
          apply: this.process.effect((index, entry) => this.#apply(index, entry)),
          restore: this.process.effect((snapshot) => this.#restore(snapshot)),
        });
      },
      view: () => this.#view(),
      afterInput: (hasSent) => this.#afterInput(hasSent),
      maxMessagesPerSecond: MAX_MESSAGES_PER_SECOND,
    });
  }

  get isLeader(): boolean {
    return this.process.isUp && this.status.role === "leader";
  }

  propose(command: string): void {
    const { isLeader } = this;
    this.process.input("propose", (node) => {
      const result: unknown = node.propose(command);
      const isValid = result === false || (result === true && isLeader);
      expectValue(
        isValid,
        `the result of propose on ${this.id}`,
        result,
        isLeader ? "true" : "false unless the node leads",
      );
    });
  }

  #afterInput(hasSent: boolean): void {
    const { recorder } = this.#world;
    const status = this.process.call("status", (node) => node.status());
    const isValid = isObject(status) && ROLES.includes(status.role) && isCount(status.term);
    expectValue(isValid, "the result of status", status, "{ role, term }");
    const { role, term } = status;
    if (role !== this.status.role || term !== this.status.term) {
      this.status = { role, term };
      recorder.add(role === "follower" ? "detail" : "event", this.id, `is ${role} in term ${term}`);
      if (role === "leader") this.#options.safety.elected(this);
      this.#options.onStatusChange();
    }
    const savedTerm = this.disk.state.currentTerm;
    if (hasSent && savedTerm < term) {
      recorder.hazard(
        "durability",
        `${this.id} sent a message in term ${term}, but has saved only term ${savedTerm}`,
      );
    }
    if (hasSent && this.disk.lastIndex < this.#restoredIndex) {
      recorder.hazard(
        "durability",
        `${this.id} restored snapshot ${this.#restoredIndex}, and sent a message without saving it`,
      );
    }
    if (role !== "leader" && !this.process.hasTimer) {
      recorder.hazard(
        "liveness",
        `${this.id} is a ${role} without a timer, so it cannot start an election`,
      );
    }
    this.#options.safety.checkDisks();
    const compactedIndex = Math.max(this.disk.snapshotIndex, this.#restoredIndex);
    if (this.appliedIndex - compactedIndex >= this.#options.snapshotEvery) this.#compact();
  }

  #compact(): void {
    const index = this.appliedIndex;
    this.process.call("compact", (node) => node.compact(index, this.#options.safety.dataAt(index)));
    if (!this.process.isUp || this.disk.snapshotIndex >= index) return;
    throw new PropertyViolation(
      "compaction",
      `${this.id} did not save a snapshot in compact(${index})`,
    );
  }

  #save(state: PersistentState): void {
    const before = this.disk;
    this.disk = new Disk(state);
    const change = this.disk.changeSince(before);
    if (change === undefined) return;
    this.#world.recorder.add(change.isNotable ? "event" : "detail", this.id, change.text);
    this.#options.safety.saved(this, before);
  }

  #apply(index: number, entry: Entry): void {
    expectValue(isCount(index), "the index given to apply", index, "a log index");
    if (index !== this.appliedIndex + 1) {
      const detail = `${this.id} applies entry ${index}, but its state machine needs entry ${this.appliedIndex + 1} next`;
      throw new PropertyViolation("state machine safety", detail);
    }
    this.appliedIndex = index;
    this.#options.safety.applied(this, copyEntry("the entry given to apply", entry));
  }

  #restore(snapshot: Snapshot): void {
    this.#options.safety.checkSnapshot(this, snapshot);
    if (snapshot.index < this.appliedIndex) {
      const detail = `${this.id} had applied entry ${this.appliedIndex}, and goes back to snapshot ${snapshot.index}`;
      throw new PropertyViolation("state machine safety", detail);
    }
    this.appliedIndex = this.#restoredIndex = snapshot.index;
    this.#world.recorder.add("event", this.id, `restores snapshot ${snapshot.index}`);
  }

  #view(): Pick<NodeView, "state" | "log"> {
    const { currentTerm, votedFor, log } = this.disk.state;
    const { isUp } = this.process;
    const role = isUp ? `${this.status.role} in term ${this.status.term}; ` : "";
    return {
      state: `${role}on disk: term ${currentTerm}, ${votedFor === null ? "no vote" : `voted for ${votedFor}`}`,
      log: {
        firstIndex: this.disk.snapshotIndex + 1,
        entries: log,
        appliedIndex: isUp ? this.appliedIndex : 0,
      },
    };
  }
}
