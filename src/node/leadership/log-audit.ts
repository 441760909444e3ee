// Checks Redis against the log. A task that is unfinished in the newest snapshot, or submitted after it, must
// be in Redis unless an entry finished it. Only this check finds a task that is missing from both the sets and
// the states.
import { setImmediate as nextTurn } from "node:timers/promises";
import { UNFINISHED_STATUSES } from "../../contract/resources/task.js";
import type { CommittedLog } from "../../queue/leader/redis-pipeline/redis-sync.js";
import type { AuditFinding } from "../../queue/redis/audit.js";
import type { DumpPiece } from "../../queue/redis/dump.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import { decodeRunState } from "../../queue/redis/records/run-state.js";
import type { CommittedEntry } from "../../queue/state/committed-entry.js";
import {
  changedTasksOf,
  IDEMPOTENCY_WINDOW_MS,
  idempotencyKeyOf,
  mayMatchExisting,
} from "../../queue/state/definition-rules.js";
import { innerKind } from "../../queue/state/operation-steps.js";
import { isById } from "../../queue/task/define-transaction.js";
import { logIndex, SnapshotReplaced } from "../../raft/index.js";

/** Tasks per lookup. */
const TASKS_PER_LOOKUP = 200;
const ENTRIES_PER_READ = 64;
/** Missing tasks may have finished. The log is reread for each batch of this size. */
const MISSING_BATCH_SIZE = 20_000;
/** The audit restarts if a new snapshot compacts the log while it is being read. */
const MAX_TRIES = 3;

export interface LogAuditParts {
  readonly log: CommittedLog;
  /** The contents of this node's newest snapshot, if any. */
  readonly snapshot: (
    signal: AbortSignal,
  ) => { readonly index: number; readonly content: AsyncIterable<DumpPiece> } | undefined;
  readonly reader: Pick<TaskReader, "existing" | "idempotent" | "readAtIndex">;
  /** Log time of the newest applied entry, in milliseconds since the epoch. Idempotency keys expire by it. */
  readonly logTimeMs: () => number;
}

/** A task that must be in Redis unless it has finished. */
interface ExpectedTask {
  readonly id: string;
  readonly queue: string;
  /** The idempotency key that it was submitted with, which another task may hold. */
  readonly key: string;
  readonly atMs: number;
}

export class LogAudit {
  readonly #parts: LogAuditParts;

  constructor(parts: LogAuditParts) {
    this.#parts = parts;
  }

  /**
   * @param throughIndex the index up to which the log is checked; Redis must reflect it
   * @throws RedisUnavailable; SnapshotReplaced if snapshots are taken faster than they can be read
   */
  async run(
    throughIndex: number,
    report: (finding: AuditFinding) => void,
    signal: AbortSignal,
  ): Promise<void> {
    for (let attempt = 1; ; attempt += 1) {
      try {
        for (const id of await this.#findLost(throughIndex, signal)) {
          report({ taskId: id, text: "is unfinished according to the log, but not in Redis" });
        }
        return;
      } catch (error) {
        if (!(error instanceof SnapshotReplaced) || attempt === MAX_TRIES) throw error;
      }
    }
  }

  async #findLost(throughIndex: number, signal: AbortSignal): Promise<readonly string[]> {
    const snapshot = this.#parts.snapshot(signal);
    const from = (snapshot?.index ?? 0) + 1;
    const lostIds: string[] = [];
    let missing: ExpectedTask[] = [];
    const checkMissing = async (): Promise<void> => {
      lostIds.push(...(await this.#findUnfinished(missing, from, signal)));
      missing = [];
    };
    for await (const chunk of inChunks(
      this.#expectedTasks(snapshot?.content, from, throughIndex, signal),
    )) {
      missing.push(...(await this.#findMissing(chunk, throughIndex)));
      if (missing.length >= MISSING_BATCH_SIZE) await checkMissing();
    }
    if (missing.length > 0) await checkMissing();
    return lostIds;
  }

  async *#expectedTasks(
    content: AsyncIterable<DumpPiece> | undefined,
    from: number,
    throughIndex: number,
    signal: AbortSignal,
  ): AsyncIterable<ExpectedTask> {
    for await (const piece of content ?? []) {
      if (piece.kind !== "tasks") continue;
      for (const { id, state } of piece.tasks) {
        const { status, options, queue, listing } = decodeRunState(Buffer.from(state));
        // These may have been cancelled or deleted with another task, without an entry that names them.
        if (options.waitsFor.length > 0 || listing !== undefined) continue;
        if (UNFINISHED_STATUSES.includes(status)) yield { id, queue, key: "", atMs: 0 };
      }
    }
    for await (const { batch } of this.#entries(from, throughIndex, signal)) {
      for (const { kind } of batch?.commands ?? []) {
        if (kind?.$case !== "submit") continue;
        for (const task of kind.value.tasks) {
          // Another task may have held the unique key at the time, and no record of that remains.
          if (mayMatchExisting(task)) continue;
          // Redis cancels these without an entry that names them.
          if (task.after.length > 0 || task.placement?.late === true) continue;
          yield {
            id: task.id,
            queue: task.queue,
            key: idempotencyKeyOf(task),
            atMs: batch?.atMs ?? 0,
          };
        }
      }
    }
  }

  async #findMissing(
    chunk: readonly ExpectedTask[],
    throughIndex: number,
  ): Promise<readonly ExpectedTask[]> {
    const { reader, logTimeMs } = this.#parts;
    const ids = chunk.map(({ id }) => id);
    const existing = await reader.readAtIndex(throughIndex, () => reader.existing(ids));
    const absent = chunk.filter(({ id }) => !existing.has(id));
    const keys = absent.flatMap(({ key }) => (key === "" ? [] : [key]));
    if (keys.length === 0) return absent;
    const keyOwners = await reader.idempotent(keys, 0);
    return absent.filter(({ id, key, atMs }) => {
      if (key === "") return true;
      const keyOwner = keyOwners.get(key);
      // Once the key's window has expired, it is unknown whether another task held it.
      return keyOwner === undefined ? logTimeMs() < atMs + IDEMPOTENCY_WINDOW_MS : keyOwner === id;
    });
  }

  /** The missing tasks that no entry has finished. A finished task may have been removed since. */
  async #findUnfinished(
    missing: readonly ExpectedTask[],
    from: number,
    signal: AbortSignal,
  ): Promise<ReadonlySet<string>> {
    const unfinished = new Set(missing.map(({ id }) => id));
    /** The queues in which a transaction selected a task by a key or link, so that it could be any. */
    const uncertainQueues = new Set<string>();
    for await (const { batch } of this.#entries(from, this.#parts.log.appliedIndex(), signal)) {
      for (const command of batch?.commands ?? []) {
        const kind = innerKind(command);
        switch (kind?.$case) {
          case "finish":
            for (const { taskId, outcome } of kind.value.outcomes) {
              if (outcome?.$case !== "retry") unfinished.delete(taskId);
            }
            break;
          case "cancel":
          case "overdue":
          case "drop":
            for (const id of kind.value.taskIds) unfinished.delete(id);
            break;
          case "transact":
            for (const { queue, ending, changes } of kind.value.transactions) {
              if (ending?.$case === "finish" && ending.value.outcome?.$case !== "retry")
                unfinished.delete(ending.value.taskId);
              for (const ref of changedTasksOf(changes)) {
                if (isById(ref)) unfinished.delete(ref.id);
                else uncertainQueues.add(ref.queue || queue);
              }
            }
            break;
          default:
            break;
        }
      }
    }
    for (const { id, queue } of missing) if (uncertainQueues.has(queue)) unfinished.delete(id);
    return unfinished;
  }

  async *#entries(from: number, to: number, signal: AbortSignal): AsyncIterable<CommittedEntry> {
    const { log } = this.#parts;
    for (let next = from; next <= to;) {
      signal.throwIfAborted();
      if (next < log.firstIndex()) throw new SnapshotReplaced(logIndex(from - 1));
      const chunk = log.read(next, Math.min(ENTRIES_PER_READ, to - next + 1));
      yield* chunk;
      next += Math.max(1, chunk.length);
      await nextTurn();
    }
  }
}

async function* inChunks(
  tasks: AsyncIterable<ExpectedTask>,
): AsyncIterable<readonly ExpectedTask[]> {
  let chunk: ExpectedTask[] = [];
  for await (const task of tasks) {
    chunk.push(task);
    if (chunk.length < TASKS_PER_LOOKUP) continue;
    yield chunk;
    chunk = [];
  }
  if (chunk.length > 0) yield chunk;
}
