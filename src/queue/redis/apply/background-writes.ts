// Best-effort writes to Redis. Buffered writes run one at a time, and are dropped if they fail.
import type { Redis } from "ioredis";
import { TaskLogLine } from "../../../gen/mesh/v1/task_log.js";
import { encryptLine, encryptProgress } from "../../../security/encryption/decrypt.js";
import { callRedis } from "../errors.js";
import type { RedisKeys } from "../keys.js";
import { Keyspace } from "../keyspace.js";
import { isOutOfMemory } from "../errors.js";
import { RedisScript } from "../script.js";

/** Drains a buffer of pending writes. A subclass enforces its own size limit. */
abstract class BackgroundWriter extends Keyspace {
  #isWriting = false;

  /** Removes a batch from the buffer and writes it. Returns undefined if the buffer is empty. */
  protected abstract writeBatch(): Promise<unknown> | undefined;
  /** Drops the buffer after a failed write. */
  protected abstract discard(): void;

  protected async drain(): Promise<void> {
    if (this.#isWriting) return;
    this.#isWriting = true;
    try {
      for (let write = this.writeBatch(); write; write = this.writeBatch()) await write;
    } catch {
      // Ignore all errors. Nothing depends on these writes, and Redis outages are reported elsewhere.
      this.discard();
    } finally {
      this.#isWriting = false;
    }
  }
}

// Handlers' log lines are written directly to Redis, bypassing the Raft log.

/** A write of this size takes a few milliseconds of Redis time. */
const MAX_LINES_PER_WRITE = 1_000;
/** Maximum buffered bytes. Further lines are dropped. */
const MAX_BUFFERED_BYTES = 4_194_304;

const DEFAULT_LIMITS = "";

const logScript = new RedisScript("log.lua");

/** Lines of one attempt. */
export interface AttemptLines {
  readonly taskId: string;
  readonly fence: number;
  readonly lines: readonly TaskLogLine[];
}

interface BufferedLine {
  readonly taskId: string;
  readonly fence: number;
  readonly line: Buffer;
}

export class LogWriter extends BackgroundWriter {
  #buffer: BufferedLine[] = [];
  #bufferedBytes = 0;

  /** Buffers lines to be written soon. Lines that exceed the buffer's limit are dropped. */
  enqueue(updates: readonly AttemptLines[]): void {
    for (const { taskId, fence, lines } of updates) {
      for (const logLine of lines) {
        const line = this.#encodeLine(taskId, logLine);
        if (this.#bufferedBytes + line.length > MAX_BUFFERED_BYTES) break;
        this.#bufferedBytes += line.length;
        this.#buffer.push({ taskId, fence, line });
      }
    }
    void this.drain();
  }

  /**
   * Writes lines immediately, and returns the length of the log. Undefined if Redis does not have the task.
   * @param maxLines how many of the newest lines to keep, instead of the default limits
   * @throws RedisUnavailable
   */
  async append(
    taskId: string,
    lines: readonly TaskLogLine[],
    maxLines?: number,
  ): Promise<number | undefined> {
    const encodedLines = lines.map((line) => this.#encodeLine(taskId, line));
    const write = async (batch: readonly Buffer[]): Promise<number | undefined> =>
      (await logScript.call<number | null>(this, [
        maxLines ?? DEFAULT_LIMITS,
        taskId,
        0,
        batch.length,
        ...batch,
      ])) ?? undefined;
    return write(encodedLines).catch((error: unknown) => {
      // A full Redis drops the lines. The task must continue, because finishing is what frees memory.
      if (!isOutOfMemory(error)) throw error;
      return write([]);
    });
  }

  #encodeLine(taskId: string, line: TaskLogLine): Buffer {
    return Buffer.from(TaskLogLine.encode(encryptLine(taskId, line, this.keyring)).finish());
  }

  protected writeBatch(): Promise<unknown> | undefined {
    const batch = this.#buffer.splice(0, MAX_LINES_PER_WRITE);
    if (batch.length === 0) return undefined;
    for (const { line } of batch) this.#bufferedBytes -= line.length;
    return logScript.call(this, [DEFAULT_LIMITS, ...argumentsOf(batch)]);
  }

  protected discard(): void {
    this.#buffer = [];
    this.#bufferedBytes = 0;
  }
}

/** Builds the script's arguments. For each task: its ID, the latest fence, the line count and the lines. */
function argumentsOf(lines: readonly BufferedLine[]): (string | number | Buffer)[] {
  const byTask = new Map<string, BufferedLine[]>();
  for (const line of lines) {
    const taskLines = byTask.get(line.taskId);
    if (taskLines === undefined) byTask.set(line.taskId, [line]);
    else taskLines.push(line);
  }
  return [...byTask].flatMap(([taskId, taskLines]) => {
    const fence = taskLines.at(-1)?.fence ?? 0;
    return [taskId, fence, taskLines.length, ...taskLines.map(({ line }) => line)];
  });
}

// The latest progress of each running task is written directly to Redis, bypassing the Raft log. The next
// update replaces one that fails.

/** A write of this size takes less than a millisecond of Redis time. */
const MAX_TASKS_PER_WRITE = 200;
/** Maximum buffered tasks. Updates for further tasks are dropped. */
const MAX_BUFFERED_TASKS = 10_000;

const progressScript = new RedisScript("progress.lua");

/** A percentage, JSON text or both. See `TaskProgress`. */
export interface AttemptProgress {
  readonly taskId: string;
  readonly fence: number;
  readonly percent: number;
  readonly data?: string | undefined;
}

export class ProgressWriter extends BackgroundWriter {
  readonly #buffer = new Map<string, AttemptProgress>();

  /** Buffers the latest progress of each task. Updates that exceed the buffer's limit are dropped. */
  enqueue(updates: readonly AttemptProgress[]): void {
    for (const update of updates) {
      if (this.#buffer.size < MAX_BUFFERED_TASKS || this.#buffer.has(update.taskId)) {
        this.#buffer.set(update.taskId, update);
      }
    }
    void this.drain();
  }

  protected writeBatch(): Promise<unknown> | undefined {
    const batch = [...this.#buffer.values()].slice(0, MAX_TASKS_PER_WRITE);
    if (batch.length === 0) return undefined;
    for (const { taskId } of batch) this.#buffer.delete(taskId);
    const args = batch.flatMap(({ taskId, fence, percent, data }) => {
      if (data === undefined) return [taskId, fence, percent];
      const hasPercent = percent !== 0 || Number.isFinite(Number(data));
      return [
        taskId,
        fence,
        `${hasPercent ? percent : ""} ${encryptProgress(taskId, data, this.keyring)}`,
      ];
    });
    return progressScript.call(this, args);
  }

  protected discard(): void {
    this.#buffer.clear();
  }
}

// A copy of the mesh's latest settings is written directly to Redis. If the write fails, the copy is stale
// until the next change or the next leader.

const settingsScript = new RedisScript("settings.lua");

/** The mesh's tables, encoded as snapshot frames, as of the entry at `index`. */
export interface Settings {
  readonly index: number;
  readonly tables: Uint8Array;
}

export class SettingsWriter extends BackgroundWriter {
  #newest: Settings | undefined;

  enqueue(settings: Settings): void {
    this.#newest = settings;
    void this.drain();
  }

  protected writeBatch(): Promise<unknown> | undefined {
    const settings = this.#newest;
    if (settings === undefined) return undefined;
    this.#newest = undefined;
    const args = [settings.index, Buffer.from(settings.tables)];
    return settingsScript.call(this, args);
  }

  protected discard(): void {
    this.#newest = undefined;
  }
}

/**
 * Reads the stored settings. Undefined if there are none.
 * @throws RedisUnavailable
 */
export async function readSettings(redis: Redis, keys: RedisKeys): Promise<Settings | undefined> {
  const [index, tables] = await callRedis(() =>
    redis.hmgetBuffer(keys.settings, "index", "tables"),
  );
  if (!index || !tables) return undefined;
  return { index: Number(index.toString("latin1")), tables };
}
