// Decides what a full Redis still accepts: the writes of running attempts, so that workers can drain the backlog.
// See docs/internals/queue.md#a-full-redis.
import { hash } from "node:crypto";
import { QueueError } from "../../../contract/errors.js";
import {
  MEMORY_RETRY_MS,
  type QueueChange,
  type RunningTask,
  WRITER_FIELD,
} from "../../../contract/worker-protocol.js";
import type { Writer } from "../../../gen/mesh/v1/writer.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import type { Growth } from "../../task/define-transaction.js";
import type { MemoryMonitor } from "../redis-pipeline/memory-monitor.js";
import { UnnamedWrites } from "./unnamed-writes.js";

const MIB = 1_048_576;
/** The values that each attempt may store however full Redis is, as it may store a result. */
const ALLOWANCE_BYTES = 4 * MIB;
/**
 * What all attempts share, for new tasks and for values beyond their allowance. It must fit in the memory above
 * maxmemory, which on ElastiCache is by default a quarter of the node, or a third of maxmemory.
 */
const RESERVE = { share: 0.25, minBytes: 16 * MIB };
/**
 * The rest of the reserve serves one task at a time. Parents hold their children until they finish, so parents that
 * each had a part of their children would otherwise wait for each other forever.
 */
const SHARED_PART = 0.75;
/** A task's turn passes to another when it finishes, or once it has added nothing for this long. */
const TURN_IDLE_MS = 5_000;
/** A Redis that evicts tasks counts as full early, and its reserve must fit below maxmemory. */
const MAX_EVICTING_USED_SHARE = 1.1;
/** What Redis needs for keys and indexes, in addition to the bytes of a request. */
const TASK_BYTES = 1_024;
const VALUE_BYTES = 256;
const RETRY = { retryAfterMs: MEMORY_RETRY_MS };
const MAX_HAND_BACK_DELAY_MS = 300_000;

/** An atomic write that adds data to Redis. */
export interface Write {
  readonly writer?: Writer | undefined;
  /** How many tasks it may create. */
  readonly tasks: number;
  /** Its variables and task data, if it is a transaction or a write of variables. */
  readonly values?: readonly Growth[];
  /** The size of the request. It is measured only while Redis is full. */
  readonly bytes: () => number;
}

export interface ReserveParts {
  readonly memory: Pick<MemoryMonitor, "fullReason" | "latest" | "usedBytes" | "usedShare">;
  readonly table: Pick<AssignmentTable, "get">;
  readonly monotonicMs: () => number;
}

/** A period in which Redis is full and keeps its maxmemory. */
interface FullPeriod {
  readonly maxBytes: number;
  readonly unnamedWrites: UnnamedWrites;
  readonly allowances: WeakMap<RunningTask, Allowance>;
  /** Redis's size at the first use of the reserve, which can be far above maxmemory. */
  baselineBytes?: number;
  reserveUsedBytes: number;
  exhaustedSinceMs?: number | undefined;
  turn?: { readonly taskId: string; readonly untilMs: number } | undefined;
}

export class Reserve {
  readonly #parts: ReserveParts;
  #period: FullPeriod | undefined;

  constructor(parts: ReserveParts) {
    this.#parts = parts;
  }

  /**
   * The delay of a task that was handed back for lack of memory. The task keeps its place in the queue, so the delay
   * must grow until the tasks behind it get to run.
   */
  get handBackDelayMs(): number {
    const nowMs = this.#parts.monotonicMs();
    const exhaustedForMs = Math.round(nowMs - (this.#period?.exhaustedSinceMs ?? nowMs));
    return Math.min(Math.max(RETRY.retryAfterMs, exhaustedForMs), MAX_HAND_BACK_DELAY_MS);
  }

  /** Whether it is used up, and has made a write wait. */
  get isExhausted(): boolean {
    const period = this.#currentPeriod();
    return period?.exhaustedSinceMs !== undefined && this.#usedPart(period) >= 1;
  }

  committed(changes: readonly QueueChange[]): void {
    const period = this.#period;
    if (period?.turn === undefined) return;
    const { taskId } = period.turn;
    if (changes.some((one) => one.kind === "finished" && one.finish.taskId === taskId))
      period.turn = undefined;
  }

  /**
   * Whether the items of a call must be admitted one by one, because Redis is full.
   * @throws QueueError "overloaded" if it is, and no item is from a running attempt
   */
  isNeededFor<Item>(items: readonly Item[], writerOf: (item: Item) => Writer | undefined): boolean {
    if (this.#currentPeriod() === undefined) return false;
    if (items.some((item) => this.#attemptOf(writerOf(item)) !== undefined)) return true;
    throw this.#fullError();
  }

  /** @throws QueueError "overloaded", with the field "writer" if a running attempt must wait */
  admit({ writer, tasks, values, bytes }: Write): void {
    const period = this.#currentPeriod();
    if (period === undefined || (tasks === 0 && values?.length === 0)) return;
    const attempt = this.#attemptOf(writer);
    if (attempt === undefined) {
      if (tasks === 0 && values !== undefined && period.unnamedWrites.accepts(values)) return;
      throw this.#fullError();
    }
    const allowance = period.allowances.get(attempt) ?? new Allowance();
    period.allowances.set(attempt, allowance);
    if (tasks === 0 && allowance.tryTake(values ?? bytes())) return;
    this.#take(
      period,
      attempt.assignment.taskId,
      bytes() + tasks * TASK_BYTES + (values?.length ?? 0) * VALUE_BYTES,
    );
  }

  #take(period: FullPeriod, taskId: string, bytes: number): void {
    const nowMs = this.#parts.monotonicMs();
    const usedPart = this.#usedPart(period);
    const { turn } = period;
    if (usedPart < SHARED_PART) period.turn = undefined;
    else if (
      usedPart < 1 &&
      (turn === undefined || turn.taskId === taskId || turn.untilMs <= nowMs)
    )
      period.turn = { taskId, untilMs: nowMs + TURN_IDLE_MS };
    else {
      period.exhaustedSinceMs ??= nowMs;
      const message =
        "Redis is full, and running tasks have used up their reserve: raise maxmemory, or delete tasks or variables";
      throw new QueueError("overloaded", message, { ...RETRY, field: WRITER_FIELD });
    }
    period.exhaustedSinceMs = undefined;
    period.reserveUsedBytes += bytes;
  }

  /** Neither measure is enough: growth includes results, and the admitted bytes include tasks that are long gone. */
  #usedPart(period: FullPeriod): number {
    const { latest, usedBytes, usedShare } = this.#parts.memory;
    if (latest?.evictsTasks === true) return (usedShare - 1) / (MAX_EVICTING_USED_SHARE - 1);
    period.baselineBytes ??= usedBytes;
    const sizeBytes = Math.max(RESERVE.minBytes, RESERVE.share * period.maxBytes);
    return Math.min(period.reserveUsedBytes, usedBytes - period.baselineBytes) / sizeBytes;
  }

  /** Undefined unless Redis is full. */
  #currentPeriod(): FullPeriod | undefined {
    const { latest, fullReason } = this.#parts.memory;
    // An outage does not renew the reserve.
    if (latest === undefined) return undefined;
    if (fullReason === undefined) this.#period = undefined;
    else if (this.#period?.maxBytes !== latest.maxBytes) {
      this.#period = {
        maxBytes: latest.maxBytes,
        unnamedWrites: new UnnamedWrites(this.#parts.table),
        allowances: new WeakMap(),
        reserveUsedBytes: 0,
      };
    }
    return this.#period;
  }

  #attemptOf(writer: Writer | undefined): RunningTask | undefined {
    if (writer === undefined) return undefined;
    const running = this.#parts.table.get(writer.taskId);
    if (running?.fence !== writer.fence) return undefined;
    return writer.within?.queues.includes(running.assignment.queue) === false ? undefined : running;
  }

  #fullError(): QueueError {
    return new QueueError("overloaded", this.#parts.memory.fullReason ?? "Redis is full", RETRY);
  }
}

/** What one attempt has stored. A value that it keeps replacing, such as its progress, counts once. */
class Allowance {
  /** By the digest of the value's name, which can be long. */
  readonly #sizes = new Map<string, number>();
  #usedBytes = 0;

  /** @param values the values, or the size of a write that has no named ones */
  tryTake(values: readonly Growth[] | number): boolean {
    const grown = new Map<string, number>();
    let usedBytes = this.#usedBytes + (typeof values === "number" ? values + VALUE_BYTES : 0);
    for (const { queue, taskId, key, bytes } of typeof values === "number" ? [] : values) {
      const name = hash("sha256", `${queue} ${taskId} ${key}`, "base64");
      const before = taskId === "?" ? 0 : (grown.get(name) ?? this.#sizes.get(name) ?? 0);
      const after = Math.max(before, VALUE_BYTES + key.length + bytes);
      grown.set(name, after);
      usedBytes += after - before;
    }
    if (usedBytes > ALLOWANCE_BYTES) return false;
    this.#usedBytes = usedBytes;
    for (const [name, bytes] of grown) this.#sizes.set(name, bytes);
    return true;
  }
}
