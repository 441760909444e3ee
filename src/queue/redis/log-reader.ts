// Reads the task logs that log.lua writes.
import { TaskLogLine } from "../../gen/mesh/v1/task_log.js";
import { decryptLine } from "../../security/encryption/decrypt.js";
import { callRedis, InvalidCursor } from "./errors.js";
import { Keyspace } from "./keyspace.js";

const LINES_PER_READ = 100;
/** A page ends with the line that reaches this size. */
const MAX_PAGE_BYTES = 1_048_576;

export interface LogQuery {
  /** Undefined for all attempts. */
  readonly attempt: number | undefined;
  readonly limit: number;
  /** The cursor from the previous page, or empty to start at the oldest line. */
  readonly cursor: string;
}

export interface LogPage {
  /** Oldest first. */
  readonly lines: TaskLogLine[];
  /** Empty on the last page. */
  readonly nextCursor: string;
}

export class LogReader extends Keyspace {
  /**
   * Returns one page of a task's log, which is empty if there is no log.
   *
   * @throws InvalidCursor
   * @throws RedisUnavailable
   */
  async read(taskId: string, { attempt, limit, cursor }: LogQuery): Promise<LogPage> {
    if (!/^(\d{1,15}-\d{1,9})?$/.test(cursor)) throw new InvalidCursor();
    const lines: TaskLogLine[] = [];
    let bytes = 0;
    let nextCursor = cursor;
    for await (const [id, stored] of this.#entries(taskId, cursor)) {
      const line = TaskLogLine.decode(stored);
      if (attempt !== undefined && line.attempt !== attempt) continue;
      if (lines.length === limit || bytes >= MAX_PAGE_BYTES) return { lines, nextCursor };
      lines.push(decryptLine(taskId, line, this.keyring));
      bytes += stored.length;
      nextCursor = id;
    }
    return { lines, nextCursor: "" };
  }

  async *#entries(taskId: string, afterId: string): AsyncGenerator<[id: string, line: Buffer]> {
    for (let lastId = afterId; ;) {
      const from = lastId === "" ? "-" : `(${lastId}`;
      const entries = await callRedis(() =>
        this.redis.xrangeBuffer(this.keys.log(taskId), from, "+", "COUNT", LINES_PER_READ),
      );
      for (const [id, [, stored]] of entries) {
        lastId = id.toString("latin1");
        if (stored !== undefined) yield [lastId, stored];
      }
      if (entries.length < LINES_PER_READ) return;
    }
  }
}
