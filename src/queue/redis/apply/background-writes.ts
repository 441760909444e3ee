// Best-effort writes to Redis. Buffered writes run one at a time, and are dropped if they fail.
import type { Redis } from "ioredis";
import { TaskLogLine } from "../../../gen/mesh/v1/task_log.js";
import { sealedLine, sealedProgress } from "../../../security/encryption/opened.js";
import { NO_SEALS, type Seals } from "../../../security/encryption/seals.js";
import { callRedis } from "../errors.js";
import type { RedisKeys } from "../keys.js";
import { runPipeline } from "../pipeline.js";
import { RedisScript } from "../script.js";

/** A buffer of pending writes. It enforces its own size limit. */
export interface Waiting {
  readonly isEmpty: () => boolean;
  /** Removes a batch from the buffer and writes it. */
  readonly writeSome: () => Promise<unknown>;
  /** Drops the buffer after a failed write. */
  readonly letGo: () => void;
}

class BackgroundWrites {
  readonly #waiting: Waiting;
  #writing = false;

  constructor(waiting: Waiting) {
    this.#waiting = waiting;
  }

  /** Starts draining the buffer, unless that is already in progress. */
  wake(): void {
    if (!this.#writing) void this.#write();
  }

  async #write(): Promise<void> {
    this.#writing = true;
    try {
      while (!this.#waiting.isEmpty()) await this.#waiting.writeSome();
    } catch {
      // Ignore all errors. Nothing depends on these writes, and Redis outages are reported elsewhere.
      this.#waiting.letGo();
    } finally {
      this.#writing = false;
    }
  }
}

// Handlers' log lines are written directly to Redis, bypassing the Raft log.

/** A write of this size takes a few milliseconds of Redis time. */
const MAX_LINES_PER_WRITE = 1_000;
/** Maximum buffered bytes. Further lines are dropped. */
const MAX_WAITING_BYTES = 4_194_304;

const logScript = new RedisScript("log.lua");

/** Lines of one attempt. */
export interface AttemptLines {
  readonly taskId: string;
  readonly fence: number;
  readonly lines: readonly TaskLogLine[];
}

interface WaitingLine {
  readonly taskId: string;
  readonly fence: number;
  readonly line: Buffer;
}

export class LogWriter {
  readonly #redis: Redis;
  readonly #keys: RedisKeys;
  readonly #seals: Seals;
  #waiting: WaitingLine[] = [];
  #waitingBytes = 0;
  readonly #writes = new BackgroundWrites({
    isEmpty: () => this.#waiting.length === 0,
    writeSome: () => this.#writeSome(),
    letGo: () => this.#letGo(),
  });

  constructor(redis: Redis, keys: RedisKeys, seals = NO_SEALS) {
    this.#redis = redis;
    this.#keys = keys;
    this.#seals = seals;
  }

  /** Buffers lines to be written soon. Lines that exceed the buffer's limit are dropped. */
  keep(all: readonly AttemptLines[]): void {
    for (const { taskId, fence, lines } of all) {
      for (const each of lines) {
        const line = this.#stored(taskId, each);
        if (this.#waitingBytes + line.length > MAX_WAITING_BYTES) break;
        this.#waitingBytes += line.length;
        this.#waiting.push({ taskId, fence, line });
      }
    }
    this.#writes.wake();
  }

  /**
   * Writes lines immediately, and returns the length of the log.
   * @param keep how many of the newest lines to keep
   * @throws RedisUnavailable
   */
  async append(taskId: string, lines: readonly TaskLogLine[], keep?: number): Promise<number> {
    const stored = lines.map((line) => this.#stored(taskId, line));
    const key = this.#keys.log(taskId);
    await callRedis(() =>
      logScript.run(this.#redis, this.#keys.prefix, [taskId, 0, stored.length, ...stored]),
    );
    const replies = await runPipeline(this.#redis, (pipeline) => {
      // An empty stream would keep its last ID, and reject the first line of the new log.
      if (keep === 0) pipeline.del(key);
      else if (keep !== undefined) pipeline.xtrim(key, "MAXLEN", keep);
      pipeline.xlen(key);
    });
    return replies.at(-1) as number;
  }

  #stored(taskId: string, line: TaskLogLine): Buffer {
    return Buffer.from(TaskLogLine.encode(sealedLine(taskId, line, this.#seals)).finish());
  }

  async #writeSome(): Promise<void> {
    const some = this.#waiting.splice(0, MAX_LINES_PER_WRITE);
    for (const { line } of some) this.#waitingBytes -= line.length;
    const args = argumentsOf(some);
    await callRedis(() => logScript.run(this.#redis, this.#keys.prefix, args));
  }

  #letGo(): void {
    this.#waiting = [];
    this.#waitingBytes = 0;
  }
}

/** Builds the script's arguments. For each task: its ID, the latest fence, the line count and the lines. */
function argumentsOf(lines: readonly WaitingLine[]): (string | number | Buffer)[] {
  const byTask = new Map<string, WaitingLine[]>();
  for (const line of lines) {
    const own = byTask.get(line.taskId);
    if (own === undefined) byTask.set(line.taskId, [line]);
    else own.push(line);
  }
  return [...byTask].flatMap(([taskId, own]) => {
    const fence = own.at(-1)?.fence ?? 0;
    return [taskId, fence, own.length, ...own.map(({ line }) => line)];
  });
}

// The latest progress of each running task is written directly to Redis, bypassing the Raft log. The next
// update replaces one that fails.

/** A write of this size takes less than a millisecond of Redis time. */
const MAX_TASKS_PER_WRITE = 200;
/** Maximum buffered tasks. Updates for further tasks are dropped. */
const MAX_WAITING = 10_000;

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
  readonly #seals: Seals;
  readonly #waiting = new Map<string, AttemptProgress>();
  readonly #writes = new BackgroundWrites({
    isEmpty: () => this.#waiting.size === 0,
    writeSome: () => this.#writeSome(),
    letGo: () => this.#waiting.clear(),
  });

  constructor(redis: Redis, keys: RedisKeys, seals: Seals = NO_SEALS) {
    this.#redis = redis;
    this.#keys = keys;
    this.#seals = seals;
  }

  /** Buffers the latest progress of each task. Updates that exceed the buffer's limit are dropped. */
  keep(all: readonly AttemptProgress[]): void {
    for (const one of all) {
      if (this.#waiting.size < MAX_WAITING || this.#waiting.has(one.taskId)) {
        this.#waiting.set(one.taskId, one);
      }
    }
    this.#writes.wake();
  }

  async #writeSome(): Promise<void> {
    const some = [...this.#waiting.values()].slice(0, MAX_TASKS_PER_WRITE);
    for (const { taskId } of some) this.#waiting.delete(taskId);
    const args = some.flatMap(({ taskId, fence, percent, data }) => {
      if (data === undefined) return [taskId, fence, percent];
      // An older node reads only the percentage, and treats an empty one as 0.
      const hasPercent = percent !== 0 || Number.isFinite(Number(data));
      return [
        taskId,
        fence,
        `${hasPercent ? percent : ""} ${sealedProgress(taskId, data, this.#seals)}`,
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
    writeSome: () => this.#writeNewest(),
    letGo: () => (this.#newest = undefined),
  });

  constructor(redis: Redis, keys: RedisKeys) {
    this.#redis = redis;
    this.#keys = keys;
  }

  keep(settings: Settings): void {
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
