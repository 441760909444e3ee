// A single node with a real disk. The test acts as its leader: it supplies the incoming messages and inspects
// the outgoing ones.
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { crc32c } from "node:zlib";
import { onTestFinished, vi } from "vitest";
import {
  type Entry,
  logIndex,
  type Membership,
  type Message,
  nodeId,
  openRaftStorage,
  RaftNode,
  type RaftStorage,
  type SnapshotMeta,
  term,
} from "../../../src/raft/index.js";
import { MEMBERSHIP } from "./in-memory-cluster.js";
import { Journal } from "../../support/raft/journal-machine.js";

const FOLLOWER = nodeId("a");
const ENVELOPE = { from: nodeId("b"), to: FOLLOWER, term: term(1) };

export interface Snapshot {
  readonly meta: SnapshotMeta;
  readonly data: Uint8Array;
}

/** Returns a snapshot of a journal that holds these commands. */
export function snapshotOf(index: number, commands: readonly string[]): Snapshot {
  const data = Buffer.from(commands.map((text) => `${text}\n`).join(""));
  const sizeBytes = data.byteLength;
  const meta = { index: logIndex(index), term: term(1), membership: MEMBERSHIP, sizeBytes };
  return { meta: { ...meta, checksum: crc32c(data) }, data };
}

export class LoneFollower {
  readonly sent: Message[] = [];

  private constructor(
    readonly folder: string,
    readonly storage: RaftStorage,
    readonly node: RaftNode,
    readonly machine: Journal,
    subscribe: (listener: (messages: readonly Message[]) => void) => void,
  ) {
    subscribe((messages) => this.sent.push(...messages));
  }

  /** Starts a follower that never ticks. It is stopped and its folder is removed when the test finishes. */
  static async start(membership: Membership = MEMBERSHIP): Promise<LoneFollower> {
    const folder = await mkdtemp(path.join(tmpdir(), "raft-node-"));
    onTestFinished(() => rm(folder, { recursive: true, force: true }));
    return LoneFollower.#open(folder, membership);
  }

  /** Stops the follower and restarts it from its disk. */
  async restart(): Promise<LoneFollower> {
    await this.stop();
    return LoneFollower.#open(this.folder, MEMBERSHIP);
  }

  async stop(): Promise<void> {
    await this.node.stop();
    await this.storage.close();
  }

  receiveHeartbeat(): void {
    const heartbeat = { kind: "heartbeat", commit: logIndex(0), readRound: 0 } as const;
    this.node.receive([{ ...ENVELOPE, ...heartbeat }]);
  }

  /** Delivers an append request that also commits the entries. */
  receiveEntries(entries: readonly Entry[]): void {
    const prevIndex = (entries[0]?.index ?? 1) - 1;
    const prevLogTerm = term(prevIndex === 0 ? 0 : 1);
    const leaderCommit = entries.at(-1)?.index ?? logIndex(0);
    const position = { prevLogIndex: logIndex(prevIndex), prevLogTerm, leaderCommit };
    this.node.receive([{ ...ENVELOPE, kind: "append-request", ...position, entries }]);
  }

  receiveReadIndex(requestId: number, readIndex: number): void {
    const response = {
      kind: "read-index-response",
      requestId,
      readIndex: logIndex(readIndex),
    } as const;
    this.node.receive([{ ...ENVELOPE, ...response }]);
  }

  /** Delivers a snapshot chunk, by default the whole snapshot. */
  receiveSnapshot({ meta, data }: Snapshot, from = 0, to = data.byteLength): void {
    const chunk = { offset: from, data: data.subarray(from, to), done: to === data.byteLength };
    this.node.receive([{ ...ENVELOPE, kind: "snapshot-chunk", meta, ...chunk }]);
  }

  /** Waits for the first sent message of the given kind. */
  waitForSent<Kind extends Message["kind"]>(kind: Kind): Promise<Extract<Message, { kind: Kind }>> {
    return vi.waitUntil(() =>
      this.sent.find((message): message is Extract<Message, { kind: Kind }> => {
        return message.kind === kind;
      }),
    );
  }

  static async #open(folder: string, membership: Membership): Promise<LoneFollower> {
    const storage = await openRaftStorage({ dir: path.join(folder, "a") });
    if (storage.identity === undefined) {
      await storage.initialise({ serverId: "a", meshId: "test" }, membership);
    }
    const machine = new Journal();
    const listeners: ((messages: readonly Message[]) => void)[] = [];
    const node = new RaftNode({
      id: FOLLOWER,
      log: storage,
      transport: { send: (messages) => listeners.forEach((listener) => listener(messages)) },
      stateMachine: machine,
      // No tick fires, so only messages and disk writes drive the node.
      tickMs: 1_000_000,
      onFatal: (error) => {
        throw error;
      },
    });
    const follower = new LoneFollower(folder, storage, node, machine, (listener) =>
      listeners.push(listener),
    );
    onTestFinished(() => follower.stop());
    node.start();
    return follower;
  }
}
