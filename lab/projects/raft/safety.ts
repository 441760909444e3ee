// Checks Raft's safety properties (figure 3 of the paper) from what the nodes report, save and apply.
import { PropertyViolation } from "../../check/properties.js";
import type { Recorder } from "../../check/recorder.js";
import type { Entry, Snapshot, Status } from "../../interfaces/raft.js";
import { expectValue, isCount, isObject, show } from "../../simulator/describe.js";
import { describeEntry, type Disk, isSameEntry } from "./disk.js";

interface Observed {
  readonly id: string;
  readonly status: Status;
  readonly disk: Disk;
  readonly appliedIndex: number;
}

export class SafetyChecker {
  /** The first entry that any node applied at each index, that node, and the highest term at that time. */
  readonly #committed: (Entry & { readonly node: string; readonly byTerm: number })[] = [];
  /** The index of each submitted task, or Infinity until it is acknowledged. */
  readonly #tasks = new Map<string, number>();
  readonly #leaders = new Map<number, string>();
  /** The command and the preceding term that were first saved for an index and term. */
  readonly #contents = new Map<string, string>();
  #haveDisksChanged = false;

  constructor(
    readonly servers: readonly Observed[],
    readonly recorder: Recorder,
  ) {}

  get commitIndex(): number {
    return this.#committed.length;
  }

  newTask(): string {
    const task = `task-${this.#tasks.size + 1}`;
    this.#tasks.set(task, Infinity);
    return task;
  }

  indexOf(task: string): number {
    return this.#tasks.get(task) ?? Infinity;
  }

  /** Stands for the state machine's content. The other checks ensure that it is the same on all nodes. */
  dataAt(index: number): string {
    return `queue-after-${index}`;
  }

  elected({ id, status: { term }, disk }: Observed): void {
    const other = this.#leaders.get(term) ?? id;
    if (other !== id)
      throw new PropertyViolation(
        "election safety",
        `${other} and ${id} were both elected in term ${term}`,
      );
    this.#leaders.set(term, id);
    const missing = this.#committed.find(
      (entry, at) => entry.byTerm < term && !disk.has(at + 1, entry),
    );
    if (missing === undefined) return;
    this.recorder.hazard(
      "leader completeness",
      `${id} leads term ${term} without the committed ${describeEntry(missing)}`,
    );
  }

  saved(server: Observed, before: Disk): void {
    const { id, disk } = server;
    const { currentTerm, votedFor, snapshot } = disk.state;
    const { currentTerm: oldTerm, votedFor: oldVote } = before.state;
    this.#haveDisksChanged = true;
    if (currentTerm < oldTerm)
      this.recorder.hazard("durability", `${id} goes back from term ${oldTerm} to ${currentTerm}`);
    if (currentTerm === oldTerm && oldVote !== null && votedFor !== oldVote) {
      this.recorder.hazard(
        "one vote per term",
        `${id} withdraws its vote for ${oldVote} in term ${oldTerm}`,
      );
    }
    if (snapshot) this.checkSnapshot(server, snapshot);
    // A new snapshot gives the first entry a new predecessor.
    const first =
      disk.snapshotIndex === before.snapshotIndex
        ? disk.firstNewIndex(before)
        : disk.snapshotIndex + 1;
    for (let index = first; index <= disk.lastIndex; index += 1) {
      const entry = disk.entryAt(index);
      const key = `entry ${index} of term ${entry?.term}`;
      const content = `${entry?.command ?? "a no-op"} after term ${(disk.entryAt(index - 1) ?? snapshot)?.term ?? 0}`;
      const known = this.#contents.get(key) ?? content;
      this.#contents.set(key, known);
      if (known !== content)
        this.recorder.hazard(
          "log matching",
          `on ${id}, ${key} is ${content}; it was first saved as ${known}`,
        );
    }
  }

  applied({ id, appliedIndex: index }: Observed, entry: Entry): void {
    const text = `applies ${describeEntry(entry)} at index ${index}`;
    const first = this.#committed[index - 1];
    if (first === undefined) {
      this.#commit(id, index, entry);
      if (entry.command === null) this.recorder.add("detail", id, text);
      else this.recorder.add("event", id, `${text}: ${entry.command} is acknowledged`);
    } else if (isSameEntry(first, entry)) {
      this.recorder.add("detail", id, text);
    } else if (first.command === null || first.command === entry.command) {
      throw new PropertyViolation(
        "state machine safety",
        `${id} ${text}, but ${first.node} applied ${describeEntry(first)} there`,
      );
    } else {
      throw new PropertyViolation(
        "no lost tasks",
        `the acknowledged ${first.command} is lost: ${id} ${text} in its place`,
      );
    }
  }

  /** Index 0 is valid, because it is a convenient way to represent "no snapshot". */
  checkSnapshot({ id }: Observed, snapshot: Snapshot): void {
    expectValue(
      isObject(snapshot) && isCount(snapshot.index),
      "the snapshot",
      snapshot,
      "{ index, term, data }",
    );
    const { index, term, data } = snapshot;
    const last = this.#committed[index - 1];
    if (index === 0 || (term === last?.term && data === this.dataAt(index))) return;
    const fact =
      last === undefined
        ? "is not committed"
        : `has term ${last.term} and produces ${show(this.dataAt(index))}`;
    throw new PropertyViolation(
      "state machine safety",
      `${id} has the snapshot ${show(snapshot)}, but entry ${index} ${fact}`,
    );
  }

  /** Checks that no node could win an election without the last committed entry. Log matching covers the rest. */
  checkDisks(): void {
    const entry = this.#committed.at(-1);
    if (!this.#haveDisksChanged || entry === undefined) return;
    this.#haveDisksChanged = false;
    const { servers } = this;
    const lacking = servers.filter(({ disk }) => !disk.has(this.commitIndex, entry));
    const subject = `${describeEntry(entry)} is committed, but`;
    if (lacking.length >= servers.length / 2) {
      const count = servers.length - lacking.length;
      this.recorder.hazard(
        "commit safety",
        `${subject} ${count === 0 ? "none" : `only ${count}`} of ${servers.length} nodes have saved it`,
      );
      return;
    }
    const rival = lacking.find(
      ({ disk }) =>
        servers.filter((voter) => disk.isAsUpToDateAs(voter.disk)).length > servers.length / 2,
    );
    if (rival !== undefined)
      this.recorder.hazard(
        "commit safety",
        `${subject} ${rival.id} lacks it and can still win an election`,
      );
  }

  #commit(node: string, index: number, entry: Entry): void {
    const { command } = entry;
    if (command !== null) {
      const earlier = this.#tasks.get(command);
      expectValue(
        earlier !== undefined,
        "the applied command",
        command,
        "a proposed command, or null",
      );
      if (earlier < index)
        throw new PropertyViolation(
          "state machine safety",
          `${node} applies ${command} at index ${index}, but it is already at ${earlier}`,
        );
      this.#tasks.set(command, index);
    }
    const byTerm = Math.max(...this.servers.map(({ status }) => status.term));
    this.#committed.push({ ...entry, node, byTerm });
    this.#haveDisksChanged = true;
  }
}
