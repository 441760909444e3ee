// The system under test: the real leader, state machine, call handlers and snapshots. An in-memory log replaces Raft.
// Every term has a new node, which starts from the latest snapshot and the log.
import { Readable } from "node:stream";
import { notLeaderError } from "../../../src/contract/errors.js";
import type { CommandBatch } from "../../../src/gen/mesh/v1/command.js";
import type { NodeContext } from "../../../src/node/context/node-context.js";
import { leaderTaskOperations } from "../../../src/node/leadership/leader-operations.js";
import { variableHandlers } from "../../../src/node/leadership/leader-variables.js";
import { NodeTaskReads, type TaskReadsOptions } from "../../../src/node/reads/task-reads.js";
import { NodeWorkflowReads } from "../../../src/node/reads/workflow-reads.js";
import { newOperation } from "../../../src/rpc/transport/operation-id.js";
import { QueueSnapshots, RedisRestore } from "../../../src/node/snapshots/queue-snapshots.js";
import type { Logger } from "../../../src/platform/telemetry/logger.js";
import { type LeaderParts, QueueLeader } from "../../../src/queue/leader/leader.js";
import type { TransactionCall } from "../../../src/queue/leader/scheduler/transaction-queue.js";
import type { LogProposal } from "../../../src/queue/leader/scheduler/entry-proposer.js";
import { readAppliedEntry, RedisApplier } from "../../../src/queue/redis/apply/applier.js";
import { RedisDump } from "../../../src/queue/redis/dump.js";
import { DumpLost, RedisUnavailable } from "../../../src/queue/redis/errors.js";
import type { RedisMemory } from "../../../src/queue/redis/memory.js";
import { OperationReader } from "../../../src/queue/redis/operation-reader.js";
import { QueryReader } from "../../../src/queue/redis/query-reader.js";
import { TaskReader } from "../../../src/queue/redis/reader.js";
import { RedisRestorer } from "../../../src/queue/redis/restorer.js";
import { VariableReader } from "../../../src/queue/redis/variable-reader.js";
import { type CommittedEntry, committedEntry } from "../../../src/queue/state/committed-entry.js";
import { QueueMachine } from "../../../src/queue/state/queue-machine.js";
import { type Entry, logIndex, type SnapshotMeta } from "../../../src/raft/index.js";
import { problemFrom } from "../../../src/rpc/transport/status.js";
import { type Databases, KEYS, LockstepConnection, type Observer } from "./lockstep-redis.js";
import { takePlacedCalls } from "./placed-calls.js";
import { check, checkSameText, show, Violation } from "./violation.js";
import type { VirtualTime } from "./virtual-time.js";
import type { Redis } from "ioredis";

/** The moments inside an operation at which a fault can be injected. */
export const POINTS = ["proposed", "committed", "written", "read", "dumping", "restoring"] as const;
export type Point = (typeof POINTS)[number];

export const NEVER_ABORTED = new AbortController().signal;
/** Redis measures the lease of a dump in real time, which must not affect a run. */
const DUMP_LEASE_MS = 3_600_000;
const APPLIED_POLL_MS = 3;

export interface MeshOptions {
  readonly time: VirtualTime;
  readonly databases: Databases;
  readonly leader: Pick<LeaderParts, "settings" | "pendingLimits" | "backlogReadLimit">;
  readonly commitMs: () => number;
  readonly redisMs: () => number;
  /** @param calls the entry's calls of Transact, with their predicted results */
  readonly onPropose: (index: number, calls: TransactionCall[]) => void;
  /** These two are called with time frozen. */
  readonly onCommit: (entry: CommittedEntry) => Promise<void>;
  readonly onPoint: (point: Point) => Promise<void>;
  readonly observer: Omit<Observer, "onExecuted">;
  /** Called when the leader has read the memory figures, or has failed to. */
  readonly onMemory: (reading: RedisMemory | undefined) => void;
  readonly onElected: () => void;
  readonly note: (text: string) => void;
}

interface Proposal {
  readonly entry: Entry;
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

export class Mesh {
  readonly log: Entry[] = [];
  readonly connections: LockstepConnection[] = [];
  /** The read connection that all nodes share. */
  readonly reads: LockstepConnection;
  machine = new QueueMachine();
  leader: QueueLeader | undefined;
  snapshot: { readonly meta: SnapshotMeta; readonly bytes: Buffer } | undefined;
  isDumping = false;
  /** The applied indexes that Redis has published. */
  readonly appliedWatch = {
    appliedIndex: 0,
    highestIndex: 0,
    waitFor: async (index: number, timeoutMs: number): Promise<boolean> => {
      const { time } = this.#options;
      const untilMs = time.elapsedMs + timeoutMs;
      while (this.appliedWatch.appliedIndex < index && time.elapsedMs < untilMs)
        await time.sleep(APPLIED_POLL_MS);
      return this.appliedWatch.appliedIndex >= index;
    },
  };
  readonly #options: MeshOptions;
  readonly #proposals: Proposal[] = [];
  readonly #dumps: LockstepConnection;
  readonly #logger: Logger;
  #handlers: ReturnType<Mesh["handlersOf"]> | undefined;
  #term = 0;
  #firstIndex = 1;

  readonly #storage = {
    snapshot: () => this.snapshot?.meta,
    lastIndex: () => logIndex(this.log.length),
    term: (index: number) => this.log[index - 1]?.term,
    snapshotChunk: (meta: SnapshotMeta, offset: number, length: number) =>
      meta === this.snapshot?.meta
        ? this.snapshot.bytes.subarray(offset, offset + length)
        : undefined,
  };

  constructor(options: MeshOptions) {
    this.#options = options;
    this.reads = this.#connect(() => options.onPoint("read"));
    this.#dumps = this.#connect(() => options.onPoint("dumping"));
    const note = (fields: object, text: string): void => options.note(`${text} ${show(fields)}`);
    const error = (fields: object, text: string): void =>
      this.fail(new Violation("logged error", `${text} ${show(fields)}`));
    this.#logger = { info: note, warn: note, error } as unknown as Logger;
  }

  /** Ends the run from code whose exceptions the product would catch. */
  readonly fail = (error: unknown): void =>
    void this.#options.time.after(0, () => {
      throw error;
    });

  /** @throws QueueError "not_leader" */
  get handlers(): ReturnType<Mesh["handlersOf"]> {
    if (this.#handlers === undefined) throw notLeaderError();
    return this.#handlers;
  }

  get hasProposals(): boolean {
    return this.#proposals.length > 0;
  }

  /** Ends the term. The first `survivors` of its uncommitted entries commit without the leader learning of it. */
  async depose(survivors: number): Promise<void> {
    this.leader?.close().catch(this.fail);
    this.leader = this.#handlers = undefined;
    for (const [position, { entry, reject }] of this.#proposals.splice(0).entries()) {
      reject(new Error("leadership was lost"));
      if (position < survivors) await this.#commit(entry);
    }
  }

  async elect(): Promise<void> {
    this.#term += 1;
    await this.#commit(this.#entry("noop", new Uint8Array()));
    this.machine = await this.restartedMachine();
    const leader = new QueueLeader(this.#leaderParts());
    this.machine.onApplied(({ changes }) => this.leader?.committed(changes));
    this.leader = leader;
    this.#handlers = this.handlersOf(leader);
    leader.start();
    this.#options.onElected();
  }

  /** Rebuilds the state machine from the snapshot and the log, and checks that it equals the live one. */
  async restartedMachine(): Promise<QueueMachine> {
    const { snapshot } = this;
    const machine = new QueueMachine(undefined, (text) => this.#logger.error({}, text));
    if (snapshot !== undefined)
      await machine.restore(snapshot.meta, Readable.from([snapshot.bytes]));
    machine.apply(this.log.slice(machine.appliedIndex));
    const [rebuilt = [], live = []] = [machine, this.machine].map((one) =>
      Array.from(one.tableImage().frames, (frame) => Buffer.from(frame).toString("latin1")),
    );
    for (let at = 0; at < Math.max(rebuilt.length, live.length); at += 1)
      checkSameText(rebuilt[at], live[at], "a restored table");
    return machine;
  }

  /** Takes a snapshot while the mesh runs, and compacts the log. Does nothing if Redis fails meanwhile. */
  async takeSnapshot(maxItemsPerPiece: number): Promise<void> {
    if (this.isDumping) return;
    this.isDumping = true;
    const dump = {
      redis: this.#dumps.client,
      keys: KEYS,
      maxItemsPerPiece,
      leaseMs: DUMP_LEASE_MS,
    };
    // The dump does not wait for Redis to catch up, because a rebuild can begin right after that check.
    const appliedWatch = { appliedIndex: this.appliedWatch.appliedIndex, highestIndex: 0 };
    const storage = { ...this.#storage, lastIndex: () => logIndex(0) };
    const source = new QueueSnapshots({ dump, storage, appliedWatch });
    const timeout = new AbortController();
    this.#options.time.after(500, () => timeout.abort());
    try {
      await RedisDump.removeAbandoned(dump);
      const taken = await source.take(this.machine, timeout.signal);
      if (taken === undefined) return;
      const frames: Uint8Array[] = [];
      for await (const frame of taken.content) frames.push(frame);
      const [{ index }, bytes] = [taken, Buffer.concat(frames)];
      const meta = { index, term: this.#storage.term(index), sizeBytes: bytes.length };
      this.snapshot = { meta: meta as SnapshotMeta, bytes };
      this.#firstIndex = Math.max(
        this.#firstIndex,
        Math.min(index, this.appliedWatch.appliedIndex) + 1,
      );
      this.#options.note(`took the snapshot of entry ${index}`);
    } catch (error) {
      if (!(error instanceof RedisUnavailable || error instanceof DumpLost)) throw error;
    } finally {
      this.isDumping = false;
    }
  }

  writersOf(redis: Redis): { applier: RedisApplier; snapshots: RedisRestore } {
    const term = this.#term;
    const applier = new RedisApplier({ redis, keys: KEYS });
    const snapshots = new RedisRestore({
      storage: this.#storage,
      restorer: new RedisRestorer(redis, KEYS),
      applier,
      leaderTerm: () => term,
      onRestored: () => undefined,
      logger: this.#logger,
    });
    return { applier, snapshots };
  }

  handlersOf(leader: QueueLeader) {
    const { machine } = this;
    const { time } = this.#options;
    const keyspace = { redis: this.reads.client, keys: KEYS };
    const reader = new TaskReader(keyspace);
    const requireLeader = (): QueueLeader => {
      if (this.leader !== leader) throw notLeaderError();
      return leader;
    };
    const { appliedWatch } = this;
    const node = {
      raft: { slackMs: 0, status: () => ({ commit: machine.appliedIndex }) },
      leadership: { requireLeader },
      redis: { reader, operations: new OperationReader(keyspace), appliedWatch },
      machine,
    };
    const readIndex = async (): Promise<number> => {
      await time.sleep(1);
      requireLeader();
      return machine.appliedIndex;
    };
    const reads = new NodeTaskReads({
      ...{ raft: { readIndex }, machine, reader, appliedWatch, maxWaitMs: 0, now: time.now },
      applyDeferred: () => leader.applyDeferred(),
      redisConnected: () => this.reads.isConnected,
    } as unknown as TaskReadsOptions);
    const tasks = leaderTaskOperations(node as unknown as NodeContext, reads, () => undefined);
    const variables = variableHandlers({
      ...{ leadership: node.leadership, reader, now: time.now },
      variables: new VariableReader(keyspace),
      queries: new QueryReader(keyspace),
      reads,
    });
    const workflows = new NodeWorkflowReads({
      reader,
      now: time.now,
      waitForAcknowledged: () => reads.waitForAcknowledged(),
      leader: {
        cancel: (request) => tasks.cancel({ ...request, operation: newOperation(time.now()) }),
        retry: (request) => tasks.retry({ ...request, operation: newOperation(time.now()) }),
      },
    });
    return { leader, tasks, variables, reads, workflows };
  }

  #leaderParts(): LeaderParts {
    const { machine } = this;
    const { table, schedules, queues, operations, drains, types, aborted, definitions } = machine;
    const { time, databases, onPoint } = this.#options;
    const term = this.#term;
    const writes = this.#connect(async () => {
      const { index } = await readAppliedEntry(databases.primary, KEYS);
      const hasAdvanced = index > this.appliedWatch.appliedIndex;
      this.appliedWatch.appliedIndex = Math.max(0, index);
      this.appliedWatch.highestIndex = Math.max(this.appliedWatch.highestIndex, index);
      if (index <= 0) await onPoint("restoring");
      else if (hasAdvanced) await onPoint("written");
    });
    return {
      ...this.#options.leader,
      ...this.writersOf(writes.client),
      ...{ table, schedules, queues, operations, drains, types, aborted, definitions },
      workerTable: machine.workers,
      startIndex: this.log.length,
      log: {
        nextIndex: () => this.log.length + this.#proposals.length + 1,
        writable: () => true,
        propose: (data, batch) => {
          check(
            term === this.#term && this.leader !== undefined,
            "leadership",
            "a closed leader proposed",
          );
          return this.#propose(data, batch);
        },
      },
      committedLog: {
        firstIndex: () => this.#firstIndex,
        appliedIndex: () => machine.appliedIndex,
        sizeBytes: (from, to) =>
          this.log.slice(from - 1, to - 1).reduce((sum, { data }) => sum + data.length, 0),
        read: (from, count) =>
          this.log
            .slice(from - 1, Math.min(from - 1 + count, machine.appliedIndex))
            .map((entry) => machine.recentEntry(entry.index) ?? committedEntry(entry)),
      },
      reader: this.#leaderReader(),
      now: time.now,
      version: () => machine.version.active,
      random: () => time.random.float(),
      toRejection: (error) => ({ outcome: { $case: "refused", value: problemFrom(error) } }),
      logger: this.#logger,
      onLost: (reason) => this.#options.note(reason),
    };
  }

  #leaderReader(): TaskReader {
    const term = this.#term;
    const reader = new TaskReader({ redis: this.reads.client, keys: KEYS });
    const readMemory = reader.memory.bind(reader);
    reader.memory = async () => {
      let reading: RedisMemory | undefined;
      try {
        return (reading = await readMemory());
      } finally {
        if (term === this.#term) this.#options.onMemory(reading);
      }
    };
    return reader;
  }

  #propose(data: Uint8Array, batch: CommandBatch): LogProposal {
    const { time, commitMs, onPoint } = this.#options;
    const entry = this.#entry("command", Buffer.from(data));
    this.machine.recordProposed({ index: entry.index, term: entry.term, batch });
    this.#options.onPropose(entry.index, takePlacedCalls());
    const committed = new Promise<void>((resolve, reject) => {
      this.#proposals.push({ entry, resolve, reject });
    });
    time.after(0, () => onPoint("proposed"));
    time.after(commitMs(), async () => {
      const oldest = entry.term === this.#term ? this.#proposals[0] : undefined;
      if (oldest === undefined) return;
      await this.#commit(oldest.entry);
      await onPoint("committed");
    });
    return { kind: "accepted", index: entry.index, committed };
  }

  async #commit(entry: Entry): Promise<void> {
    await this.#options.onCommit(committedEntry(entry));
    this.log.push(entry);
    const proposal = this.#proposals.shift();
    this.machine.apply([entry]);
    proposal?.resolve();
  }

  #entry(kind: Entry["kind"], data: Uint8Array): Entry {
    return {
      index: this.log.length + this.#proposals.length + 1,
      term: this.#term,
      kind,
      data,
    } as Entry;
  }

  #connect(onExecuted: () => Promise<void>): LockstepConnection {
    const { time, databases, redisMs, observer } = this.#options;
    const connection = new LockstepConnection(time, databases.primary, redisMs, {
      ...observer,
      onExecuted,
    });
    this.connections.push(connection);
    return connection;
  }
}
