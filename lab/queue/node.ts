// One process of the lab's task queue: the learner's Raft node on real timers, a file and gRPC, and a worker.
import { randomUUID } from "node:crypto";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import type { Message, PersistentState, RaftHost, RaftNode } from "../interfaces/raft.js";
import type { RaftCode } from "../projects/raft/cluster.js";
import {
  type Definition,
  loadDefinition,
  NODE_IDS,
  type NodeState,
  QueueClient,
  serve,
  SUBMIT_TIMEOUT_MS,
} from "./service.js";
import { applyCommand, type Command, type Task } from "./tasks.js";

const POLL_INTERVAL_MS = 100;
const REPEAT_INTERVAL_MS = 1_000;
const TASK_MS = 2_000;
const REASSIGN_AFTER_MS = 5_000;
const SNAPSHOT_EVERY = 20;
const EMPTY_STATE: PersistentState = { currentTerm: 0, votedFor: null, log: [] };

export async function main(code: RaftCode): Promise<void> {
  const [id = "", stateFile = "", protoFile = ""] = process.argv.slice(2);
  process.on("disconnect", () => process.exit());
  const address = await new QueueNode(id, stateFile, loadDefinition(protoFile), code).start();
  process.send?.(address);
}

class QueueNode {
  readonly #raft: RaftNode;
  readonly #peers = new Map<string, QueueClient>();
  readonly #timers = new Map<string, NodeJS.Timeout>();
  #saved: string;
  #tasks: Task[] = [];
  #appliedIndex = 0;
  #compactedIndex = 0;
  #ledTerm = 0;
  /** When this node first saw the assignment with each fence. */
  readonly #assignedAtMs = new Map<number, number>();
  readonly #recentProposals = new Set<string>();

  constructor(
    readonly id: string,
    readonly stateFile: string,
    readonly definition: Definition,
    code: RaftCode,
  ) {
    this.#saved = existsSync(stateFile)
      ? readFileSync(stateFile, "utf8")
      : JSON.stringify(EMPTY_STATE);
    this.#raft = new code.RaftNode(this.#createHost());
  }

  start(): Promise<string> {
    this.#raft.start();
    setInterval(() => this.#poll(), POLL_INTERVAL_MS);
    // The learner's code runs outside the call, so that its exception is printed instead of becoming a response.
    const fromPeer = (from: string, action: () => void): void => {
      if (this.#peers.has(from)) queueMicrotask(action);
    };
    return serve(this.definition, {
      Submit: ({ text }) => this.#submit(text),
      Inspect: () => this.#inspect(),
      Deliver: ({ from, json }) =>
        fromPeer(from, () => this.#raft.onMessage(from, JSON.parse(json) as Message)),
      Forward: ({ from, json }) => fromPeer(from, () => this.#raft.propose(json)),
      Connect: ({ addresses }) => this.#connect(addresses),
    });
  }

  #createHost(): RaftHost {
    return {
      id: this.id,
      peers: NODE_IDS.filter((id) => id !== this.id),
      now: () => Math.floor(performance.now()),
      random: Math.random,
      send: (to, message) => this.#send("Deliver", to, JSON.stringify(message)),
      setTimer: (name, delayMs) => {
        clearTimeout(this.#timers.get(name));
        // Node.js can fire a timer up to 1 ms early.
        this.#timers.set(
          name,
          setTimeout(() => this.#raft.onTimer(name), Math.ceil(delayMs) + 1),
        );
      },
      clearTimer: (name) => clearTimeout(this.#timers.get(name)),
      load: () => JSON.parse(this.#saved) as PersistentState,
      save: (state) => this.#save(JSON.stringify(state)),
      apply: (index, { command }) => {
        this.#appliedIndex = index;
        if (command !== null) applyCommand(this.#tasks, index, JSON.parse(command) as Command);
      },
      restore: ({ index, data }) => {
        this.#appliedIndex = this.#compactedIndex = index;
        this.#tasks = index === 0 ? [] : (JSON.parse(data) as Task[]);
      },
    };
  }

  #save(json: string): void {
    if (json === this.#saved) return;
    writeFileSync(`${this.stateFile}.new`, json, { flush: true });
    renameSync(`${this.stateFile}.new`, this.stateFile);
    this.#saved = json;
  }

  #connect(addresses: Record<string, string>): void {
    for (const [id, client] of this.#peers) {
      if (client.address === addresses[id]) continue;
      client.close();
      this.#peers.delete(id);
    }
    for (const [id, address] of Object.entries(addresses)) {
      if (id !== this.id && !this.#peers.has(id))
        this.#peers.set(id, new QueueClient(this.definition, address));
    }
  }

  /** A failed call is a lost message, which the protocol tolerates. */
  #send(method: "Deliver" | "Forward", to: string, json: string): void {
    if (to === this.id) setImmediate(() => this.#raft.onMessage(to, JSON.parse(json) as Message));
    else
      this.#peers
        .get(to)
        ?.call(method, { from: this.id, json })
        .catch(() => undefined);
  }

  /** Callers repeat a command until they see its effect. A follower offers it to all peers. */
  #propose(command: Command): void {
    const json = JSON.stringify(command);
    if (this.#recentProposals.has(json)) return;
    this.#recentProposals.add(json);
    setTimeout(() => this.#recentProposals.delete(json), REPEAT_INTERVAL_MS);
    if (!this.#raft.propose(json))
      for (const peer of this.#peers.keys()) this.#send("Forward", peer, json);
  }

  async #submit(text: string): Promise<Task> {
    const key = randomUUID();
    for (let waitedMs = 0; waitedMs < SUBMIT_TIMEOUT_MS; waitedMs += POLL_INTERVAL_MS) {
      queueMicrotask(() => this.#propose({ kind: "submit", key, text }));
      await sleep(POLL_INTERVAL_MS);
      const task = this.#tasks.find((one) => one.key === key);
      if (task !== undefined) return task;
    }
    throw new Error(
      `${this.id} did not acknowledge the task in ${SUBMIT_TIMEOUT_MS / 1_000} s; it may or may not commit later`,
    );
  }

  #inspect(): NodeState {
    const { log, snapshot } = JSON.parse(this.#saved) as PersistentState;
    return {
      ...this.#raft.status(),
      snapshotIndex: snapshot?.index ?? 0,
      appliedIndex: this.#appliedIndex,
      logTerms: log.map(({ term }) => term),
      tasks: this.#tasks,
    };
  }

  #poll(): void {
    const { role, term } = this.#raft.status();
    // The entries of earlier terms commit only with an entry of this term.
    if (
      role === "leader" &&
      term > this.#ledTerm &&
      this.#raft.propose(JSON.stringify({ kind: "no-op" }))
    ) {
      this.#ledTerm = term;
      process.stdout.write(`is leader in term ${term}\n`);
    }
    for (const task of this.#tasks)
      if (task.status !== "completed") this.#advance(task, role === "leader");
    if (this.#appliedIndex - this.#compactedIndex < SNAPSHOT_EVERY) return;
    this.#compactedIndex = this.#appliedIndex;
    // Snapshots are optional.
    (this.#raft as Partial<RaftNode>).compact?.(this.#appliedIndex, JSON.stringify(this.#tasks));
  }

  /** The worker completes its task after a while. The leader assigns tasks in turn, and moves overdue ones. */
  #advance({ id, text, status, worker, fence }: Task, isLeader: boolean): void {
    const assignedAtMs = this.#assignedAtMs.get(fence) ?? performance.now();
    this.#assignedAtMs.set(fence, assignedAtMs);
    const ageMs = performance.now() - assignedAtMs;
    if (worker === this.id) {
      if (ageMs >= TASK_MS)
        this.#propose({ kind: "complete", id, fence, result: text.toUpperCase() });
    } else if (isLeader && (status === "pending" || ageMs >= REASSIGN_AFTER_MS)) {
      const turn = status === "pending" ? id - 1 : NODE_IDS.indexOf(worker) + 1;
      this.#propose({
        kind: "assign",
        id,
        fence,
        worker: NODE_IDS[turn % NODE_IDS.length] ?? this.id,
      });
    }
  }
}
