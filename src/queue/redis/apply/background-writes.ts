// Writes to Redis on which no promise hangs: one at a time, and what Redis does not take is lost.
import type { Redis } from "ioredis";
import { TaskLogLine } from "../../../gen/mesh/v1/task_log.js";
import { sealedLine, sealedProgress } from "../../../security/encryption/opened.js";
import { NO_SEALS, type Seals } from "../../../security/encryption/seals.js";
import { callRedis } from "../errors.js";
import type { RedisKeys } from "../keys.js";
import { runPipeline } from "../pipeline.js";
import { RedisScript } from "../script.js";

/** What waits to be written; it bounds itself. */
export interface Waiting {
  readonly isEmpty: () => boolean;
  /** Takes some of it and writes that. */
  readonly writeSome: () => Promise<unknown>;
  /** A write failed: drops what waits. */
  readonly letGo: () => void;
}

class BackgroundWrites {
  readonly #waiting: Waiting;
  #writing = false;

  constructor(waiting: Waiting) {
    this.#waiting = waiting;
  }

  /** Writes until nothing waits any more, unless that is under way. */
  wake(): void {
    if (!this.#writing) void this.#write();
  }

  async #write(): Promise<void> {
    this.#writing = true;
    try {
      while (!this.#waiting.isEmpty()) await this.#waiting.writeSome();
    } catch {
      // Whatever the error: nothing depends on these writes, and the state of Redis is told by
      // others.
      this.#waiting.letGo();
    } finally {
      this.#writing = false;
    }
  }
}

// Writes down in Redis what handlers say, beside what the log decides.

/** Lines of one write: some milliseconds of Redis's time. */
const MAX_LINES_PER_WRITE = 1_000;
/** Bytes that wait for a write; past it new lines are let go. */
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

  /** Takes lines to be written soon; past the bound of what waits they are dropped. */
  keep(all: readonly AttemptLines[]): void {
    for (const { taskId, fence, lines } of all) {
      for (const each of lines) {
        const line = this.#stored(taskId, each);
        if (this.#waitingBytes + line.length > MAX_WAITING_BYTES) return;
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

/** Id, fence of the newest attempt, count and lines of each task. */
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

// Writes the progress of running tasks to Redis, beside what the log decides: the newest of each task.
// What Redis does not take is lost: the next one comes soon.

/** Tasks of one write: less than a millisecond of Redis's time. */
const MAX_TASKS_PER_WRITE = 200;
/** Tasks that wait for a write; past it new ones are let go. */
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

  /**
   * Takes progress to be written soon, the newest of each task; past the bound of what waits it is
   * dropped.
   */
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
      // An older node reads only the percentage, and takes an empty one for 0.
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

// Writes what is set in the mesh to Redis, beside what the log decides: the newest. What Redis does not take
// is lost until the next change, or the next leader.

const settingsScript = new RedisScript("settings.lua");

/** Tables of the mesh as frames of a snapshot, and the entry that they are of. */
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

/** What is kept of them; undefined where there is nothing. @throws RedisUnavailable */
export async function readSettings(redis: Redis, keys: RedisKeys): Promise<Settings | undefined> {
  const [index, tables] = await callRedis(() =>
    redis.hmgetBuffer(keys.settings, "index", "tables"),
  );
  if (!index || !tables) return undefined;
  return { index: Number(index.toString("latin1")), tables };
}
