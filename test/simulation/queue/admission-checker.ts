// Checks which writes a full Redis admits. It sees only calls, responses and the memory figures that the leader has read,
// so it keeps an upper and a lower bound on what attempts have used, and accepts either decision between the two.
import type { Writer } from "../../../src/gen/mesh/v1/writer.js";
import type { RedisMemory } from "../../../src/queue/redis/memory.js";
import type { Coverage } from "./coverage.js";
import type { Tasks } from "./model/tasks.js";
import { check } from "./violation.js";

/** The documented limits, in KiB instead of MiB; see compile.mjs. */
const ALLOWANCE_BYTES = 4_096;
const reserveBytesOf = ({ maxBytes }: RedisMemory): number => Math.max(16_384, maxBytes / 4);
/** Beyond this part of the reserve, only one task at a time is admitted. */
const SHARED_PART = 0.75;
const OVERHEAD_BYTES = { task: 1_024, value: 256 };
/** More than the leader ever adds to a reading for the entries that it does not include. */
export const MAX_UNMEASURED_BYTES = 300_000;
/** A Redis that evicts tasks is full early. Its reserve ends at a share of the usable memory. */
const EVICTING = { usableShare: 0.85, maxShare: 1.1 };
/** A larger value is rejected unless its write names a running attempt. */
const SMALL_VALUE_BYTES = 512;

export interface Write {
  readonly writer: Writer | undefined;
  readonly tasks: number;
  readonly values: readonly {
    readonly bytes: number;
    /** Set for a variable of a queue. */
    readonly key?: string | undefined;
  }[];
  /** At least the size of its request. */
  readonly maxBytes: number;
}

/** The bytes that attempts have taken from their allowances, and from the reserve. */
class Usage {
  readonly byAttempt = new Map<string | undefined, number>();
  reserveBytes = 0;
  /** Redis's size after the first use of the reserve. */
  baselineBytes = Infinity;

  add(attempt: string, bytes: number): number {
    const total = (this.byAttempt.get(attempt) ?? 0) + bytes;
    this.byAttempt.set(attempt, total);
    return total;
  }
}

export const isFullError = (error: unknown): boolean =>
  (error as Error | undefined)?.message.includes("maxmemory") === true;

export class AdmissionChecker {
  #reading: RedisMemory | undefined;
  /** Counts the readings that differ from the one before in whether Redis is full. */
  #changes = 0;
  /** Includes every try since the reserve was certainly renewed. */
  #offered = new Usage();
  /** Includes only the acknowledged writes since it may have been renewed. */
  #admitted = new Usage();
  #maxBytes = Infinity;
  readonly #valueNames = new Set<string>();

  constructor(
    readonly tasks: Tasks,
    readonly coverage: Coverage,
  ) {}

  get #isFull(): boolean {
    return this.#reading !== undefined && this.#reading.usedBytes >= this.#reading.maxBytes;
  }

  startTerm(): void {
    this.recordReading(undefined);
    [this.#offered, this.#admitted] = [new Usage(), new Usage()];
  }

  recordReading(memory: RedisMemory | undefined): void {
    const reading =
      memory?.evictsTasks === true
        ? { ...memory, maxBytes: EVICTING.usableShare * memory.maxBytes }
        : memory;
    const [previous, wasFull] = [this.#reading, this.#isFull];
    this.#reading = reading;
    if (wasFull !== this.#isFull || previous?.maxBytes !== reading?.maxBytes) this.#changes += 1;
    if (reading === undefined) return;
    if (!this.#isFull || reading.maxBytes !== this.#maxBytes) this.#admitted = new Usage();
    this.#maxBytes = reading.maxBytes;
  }

  /** Call it when the leader receives a write. Call the returned function if the decision on this try becomes known. */
  receive(write: Write): (isAdmitted: boolean) => void {
    const [changes, attempt] = [this.#changes, this.#attemptOf(write)];
    this.#recordOffer(write);
    const minBytes = this.#minCostOf(write);
    const rejection = this.#reasonToReject(write, attempt, minBytes);
    return (isAdmitted) => {
      if (changes !== this.#changes || attempt !== this.#attemptOf(write)) return;
      const admission = this.#reasonToAdmit(write, attempt);
      if (isAdmitted)
        check(rejection === undefined, "admission", `a full Redis admitted ${rejection}`);
      else check(admission === undefined, "admission", `Redis was too full for ${admission}`);
      if (this.#isFull) this.coverage.count(`full Redis: ${rejection ?? admission ?? "either"}`);
      if (isAdmitted) this.#recordAdmission(write, attempt, minBytes);
    };
  }

  #reasonToAdmit({ tasks, values }: Write, attempt: string | undefined): string | undefined {
    if (this.#reading === undefined || this.#reading.maxBytes === Infinity)
      return "a write, although it has no limit";
    if (tasks + values.length === 0) return "a write that needs no memory";
    if (attempt === undefined) {
      const isResult =
        tasks === 0 && values.every(({ key }) => key?.startsWith("celery-task-meta-"));
      return isResult ? "a Celery result without an attempt" : undefined;
    }
    if (!this.#mayBeExhausted(this.#reading)) return "a write within the reserve";
    const isAllowed = tasks === 0 && (this.#offered.byAttempt.get(attempt) ?? 0) <= ALLOWANCE_BYTES;
    return isAllowed ? "a value within its attempt's allowance" : undefined;
  }

  #reasonToReject(write: Write, attempt: string | undefined, minBytes: number): string | undefined {
    const { tasks, values, writer } = write;
    if (this.#reading === undefined || !this.#isFull || tasks + values.length === 0)
      return undefined;
    if (attempt === undefined) {
      if (tasks > 0)
        return writer ? "a task from an attempt that is not running" : "a producer's task";
      const isLarge = values.some(
        ({ key, bytes }) => key?.startsWith("celery-") === false && bytes > SMALL_VALUE_BYTES,
      );
      return isLarge ? "a producer's large value" : undefined;
    }
    if (!this.#isExhausted(this.#reading)) return undefined;
    if (tasks > 0) return "a task past the reserve";
    const ownBytes = (this.#admitted.byAttempt.get(attempt) ?? 0) + minBytes;
    // A large value may have come from the reserve, and left room in the allowance for a smaller one.
    const hasRoom = ownBytes <= ALLOWANCE_BYTES || minBytes < ALLOWANCE_BYTES / 2;
    return hasRoom ? undefined : "a value past the reserve";
  }

  #mayBeExhausted(reading: RedisMemory): boolean {
    if (reading.evictsTasks !== true)
      return this.#offered.reserveBytes >= SHARED_PART * reserveBytesOf(reading);
    return (
      reading.usedBytes + MAX_UNMEASURED_BYTES >=
      (1 + SHARED_PART * (EVICTING.maxShare - 1)) * reading.maxBytes
    );
  }

  #isExhausted(reading: RedisMemory): boolean {
    if (reading.evictsTasks === true)
      return reading.usedBytes >= EVICTING.maxShare * reading.maxBytes;
    const { reserveBytes, baselineBytes } = this.#admitted;
    const grownBytes = reading.usedBytes - baselineBytes - MAX_UNMEASURED_BYTES;
    return Math.min(reserveBytes, grownBytes) >= reserveBytesOf(reading);
  }

  #recordOffer(write: Write): void {
    if (write.writer === undefined || write.tasks + write.values.length === 0) return;
    const bytes =
      write.maxBytes +
      write.tasks * OVERHEAD_BYTES.task +
      (write.values.length + 1) * OVERHEAD_BYTES.value;
    if (write.tasks > 0 || this.#offered.add(nameOf(write.writer), bytes) > ALLOWANCE_BYTES)
      this.#offered.reserveBytes += bytes;
  }

  #recordAdmission(write: Write, attempt: string | undefined, bytes: number): void {
    if (write.tasks > 0 && this.#reading?.maxBytes === Infinity) this.#offered = new Usage();
    if (attempt === undefined || !this.#isFull) return;
    const admitted = this.#admitted;
    const excessBytes =
      write.tasks > 0 ? bytes : Math.min(bytes, admitted.add(attempt, bytes) - ALLOWANCE_BYTES);
    if (excessBytes <= 0) return;
    if (admitted.reserveBytes === 0) admitted.baselineBytes = this.#reading?.usedBytes ?? Infinity;
    admitted.reserveBytes += excessBytes;
  }

  /** A value that an attempt replaces counts once. */
  #minCostOf({ writer, tasks, values }: Write): number {
    let costBytes = tasks * OVERHEAD_BYTES.task;
    for (const { key, bytes } of values) {
      const name = `${writer && nameOf(writer)} ${key}`;
      if (key !== undefined && !this.#valueNames.has(name))
        costBytes += bytes + OVERHEAD_BYTES.value;
      this.#valueNames.add(name);
    }
    return costBytes;
  }

  #attemptOf({ writer }: Write): string | undefined {
    const task = writer && this.tasks.byId.get(writer.taskId);
    if (task?.status !== "running" || task.fence !== writer?.fence) return undefined;
    return writer.within?.queues.includes(task.definition.queue) === false
      ? undefined
      : nameOf(writer);
  }
}

const nameOf = ({ taskId, fence }: Writer): string => `${taskId} ${fence}`;
