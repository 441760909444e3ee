// The product's Raft core behind the course's node interface. The Raft simulator stops at the first unsafe step,
// but the course's checker lets it play out, so a mistake in a rule shows its harm.
import {
  emptyMembership,
  type Entry,
  logIndex,
  type LogReader,
  type Message,
  nodeId,
  RaftCore,
  term as termOf,
  type Write,
} from "../../src/raft/core/index.js";
import { describeMessage } from "../../test/simulation/raft/trace.js";
import { PropertyViolation } from "../check/properties.js";
import type {
  Entry as CourseEntry,
  PersistentState,
  RaftHost,
  RaftNode,
  Status,
} from "../interfaces/raft.js";
import { fromAssertion } from "./raft.js";

const TICK_MS = 50;

export class CoreNode implements RaftNode {
  readonly #state: PersistentState;
  readonly #core: RaftCore;

  constructor(readonly host: RaftHost) {
    this.#state = host.load();
    const { currentTerm, votedFor, log } = this.#state;
    const voters = [host.id, ...host.peers].sort().map((id) => ({ id: nodeId(id), address: id }));
    this.#core = new RaftCore({
      id: nodeId(host.id),
      log: readerOf(log),
      hardState: {
        term: termOf(currentTerm),
        vote: votedFor === null ? undefined : nodeId(votedFor),
        commit: logIndex(0),
      },
      membership: { ...emptyMembership, voters },
      applied: logIndex(0),
      random: () => host.random(),
      // These extensions would hide mistakes in the basic rules.
      preVote: false,
      checkQuorum: false,
      catchUp: false,
      // One entry at a time, so that an old entry can reach a majority before the leader's no-op does.
      maxEntriesBytes: 1,
      maxInflightMessages: 1,
    });
  }

  start(): void {
    this.host.setTimer("tick", TICK_MS);
  }

  onTimer(): void {
    this.start();
    this.#drive(() => this.#core.tick());
  }

  onMessage(_from: string, packet: unknown): void {
    const { _message } = packet as { _message: string };
    const revive = (key: string, value: unknown): unknown =>
      key === "data" ? Buffer.from(value as string) : value;
    this.#drive(() => this.#core.step(JSON.parse(_message, revive) as Message));
  }

  status(): Status {
    const { role, term } = this.#core.status();
    return { role: role === "pre-candidate" ? "follower" : role, term };
  }

  propose(command: string): boolean {
    return this.#drive(() => this.#core.propose([Buffer.from(command)])).kind !== "refused";
  }

  compact(): void {
    throw new Error("the rules are checked against snapshots only in the Raft simulator");
  }

  #drive<Result>(input: () => Result): Result {
    try {
      const result = input();
      while (this.#core.hasReady()) {
        const { messages, write, committed } = this.#core.ready();
        for (const entry of committed) {
          this.host.apply(entry.index, courseEntry(entry));
          this.#core.applied(entry.index);
        }
        if (write !== undefined) this.#persist(write);
        for (const message of [...messages, ...(write?.messagesAfter ?? [])]) this.#send(message);
      }
      return result;
    } catch (error) {
      if (error instanceof PropertyViolation || !(error instanceof Error)) throw error;
      throw fromAssertion(`${this.host.id}: ${error.message}`);
    }
  }

  #persist({ hardState, entries, sequence }: Write): void {
    if (hardState !== undefined) {
      this.#state.currentTerm = hardState.term;
      this.#state.votedFor = hardState.vote ?? null;
    }
    for (const entry of entries)
      this.#state.log.splice(entry.index - 1, Infinity, courseEntry(entry));
    this.host.save(this.#state);
    this.#core.persisted(sequence);
  }

  #send(message: Message): void {
    const type = describeMessage(message).replace(`→ ${message.to} `, "");
    const entries =
      "entries" in message
        ? message.entries.map((entry) => ({ ...entry, data: textOf(entry) }))
        : undefined;
    this.host.send(message.to, { type, _message: JSON.stringify({ ...message, entries }) });
  }
}

const textOf = ({ data }: Entry): string => Buffer.from(data).toString();

const courseEntry = (entry: Entry): CourseEntry => ({
  term: entry.term,
  command: entry.kind === "noop" ? null : textOf(entry),
});

function readerOf(log: readonly CourseEntry[]): LogReader {
  return {
    firstIndex: () => logIndex(1),
    lastIndex: () => logIndex(log.length),
    term: (index) => (index > log.length ? undefined : termOf(log[index - 1]?.term ?? 0)),
    entries: (from, to) =>
      log.slice(from - 1, Math.min(from, to - 1)).map(({ term, command }) => ({
        index: from,
        term: termOf(term),
        kind: command === null ? "noop" : "command",
        data: Buffer.from(command ?? ""),
      })),
    snapshot: () => undefined,
    snapshotChunk: () => undefined,
  };
}
