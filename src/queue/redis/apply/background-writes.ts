// Best-effort writes to Redis. Buffered writes run one at a time, and are dropped if they fail.
import type { Redis } from "ioredis";
import { TaskLogLine } from "../../../gen/mesh/v1/task_log.js";
import { encryptLine, encryptProgress } from "../../../security/encryption/decrypt.js";
import { EMPTY_KEYRING, type Keyring } from "../../../security/encryption/keyring.js";
import { callRedis } from "../errors.js";
import type { RedisKeys } from "../keys.js";
import { runPipeline } from "../pipeline.js";
import { RedisScript } from "../script.js";

/** A buffer of pending writes. It enforces its own size limit. */
export interface WriteBuffer {
  readonly isEmpty: () => boolean;
  /** Removes a batch from the buffer and writes it. */
  readonly writeBatch: () => Promise<unknown>;
  /** Drops the buffer after a failed write. */
  readonly discard: () => void;
}

class BackgroundWrites {
  readonly #buffer: WriteBuffer;
  #isWriting = false;

  constructor(buffer: WriteBuffer) {
    this.#buffer = buffer;
  }

  /** Starts draining the buffer, unless that is already in progress. */
  wake(): void {
    if (!this.#isWriting) void this.#write();
  }

  async #write(): Promise<void> {
    this.#isWriting = true;
    try {
      while (!this.#buffer.isEmpty()) await this.#buffer.writeBatch();
    } catch {
      // Ignore all errors. Nothing depends on these writes, and Redis outages are reported elsewhere.
      this.#buffer.discard();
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

export class LogWriter {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #keyring: Keyring;
  #buffer: BufferedLine[] = [];
  #bufferedBytes = 0;
  readonly #writes = new BackgroundWrites({
    isEmpty: () => this.#buffer.length === 0,
    writeBatch: () => this.#writeBatch(),
    discard: () => this.#discard(),
  });

  constructor(redis: Redis, keys: RedisKeys, keyring = EMPTY_KEYRING) {
    this.#redis = redis;
    this.#keys = keys;
    this.#keyring = keyring;
  }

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
    this.#writes.wake();
  }

  /**
   * Writes lines immediately, and returns the length of the log.
   * @param maxLines how many of the newest lines to keep
   * @throws RedisUnavailable
   */
  async append(taskId: string, lines: readonly TaskLogLine[], maxLines?: number): Promise<number> {
    const encodedLines = lines.map((line) => this.#encodeLine(taskId, line));
    const key = this.#keys.log(taskId);
    await callRedis(() =>
      logScript.run(this.#redis, this.#keys.prefix, [
        taskId,
        0,
        encodedLines.length,
        ...encodedLines,
      ]),
    );
    const replies = await runPipeline(this.#redis, (pipeline) => {
      // An empty stream would keep its last ID, and reject the first line of the new log.
      if (maxLines === 0) pipeline.del(key);
      else if (maxLines !== undefined) pipeline.xtrim(key, "MAXLEN", maxLines);
      pipeline.xlen(key);
    });
    return replies.at(-1) as number;
  }

  #encodeLine(taskId: string, line: TaskLogLine): Buffer {
    return Buffer.from(TaskLogLine.encode(encryptLine(taskId, line, this.#keyring)).finish());
  }

  async #writeBatch(): Promise<void> {
    const batch = this.#buffer.splice(0, MAX_LINES_PER_WRITE);
    for (const { line } of batch) this.#bufferedBytes -= line.length;
    const args = argumentsOf(batch);
    await callRedis(() => logScript.run(this.#redis, this.#keys.prefix, args));
  }

  #discard(): void {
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

export class ProgressWriter {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #keyring: Keyring;
  readonly #buffer = new Map<string, AttemptProgress>();
  readonly #writes = new BackgroundWrites({
    isEmpty: () => this.#buffer.size === 0,
    writeBatch: () => this.#writeBatch(),
    discard: () => this.#buffer.clear(),
  });

  constructor(redis: Redis, keys: RedisKeys, keyring: Keyring = EMPTY_KEYRING) {
    this.#redis = redis;
    this.#keys = keys;
    this.#keyring = keyring;
  }

  /** Buffers the latest progress of each task. Updates that exceed the buffer's limit are dropped. */
  enqueue(updates: readonly AttemptProgress[]): void {
    for (const update of updates) {
      if (this.#buffer.size < MAX_BUFFERED_TASKS || this.#buffer.has(update.taskId)) {
        this.#buffer.set(update.taskId, update);
      }
    }
    this.#writes.wake();
  }

  async #writeBatch(): Promise<void> {
    const batch = [...this.#buffer.values()].slice(0, MAX_TASKS_PER_WRITE);
    for (const { taskId } of batch) this.#buffer.delete(taskId);
    const args = batch.flatMap(({ taskId, fence, percent, data }) => {
      if (data === undefined) return [taskId, fence, percent];
      // An older node reads only the percentage, and treats an empty one as 0.
      const hasPercent = percent !== 0 || Number.isFinite(Number(data));
      return [
        taskId,
        fence,
        `${hasPercent ? percent : ""} ${encryptProgress(taskId, data, this.#keyring)}`,
      ];
    });
    await callRedis(() => progressScript.run(this.#redis, this.#keys.prefix, args));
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

export class SettingsWriter {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  #newest: Settings | undefined;
  readonly #writes = new BackgroundWrites({
    isEmpty: () => this.#newest === undefined,
    writeBatch: () => this.#writeNewest(),
    discard: () => (this.#newest = undefined),
  });

  constructor(redis: Redis, keys: RedisKeys) {
    this.#redis = redis;
    this.#keys = keys;
  }

  enqueue(settings: Settings): void {
    this.#newest = settings;
    this.#writes.wake();
  }

  async #writeNewest(): Promise<void> {
    const settings = this.#newest;
    if (settings === undefined) return;
    this.#newest = undefined;
    const args = [settings.index, Buffer.from(settings.tables)];
    await callRedis(() => settingsScript.run(this.#redis, this.#keys.prefix, args));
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
