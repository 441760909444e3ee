// Reads the task logs that log.lua writes.
import { TaskLogLine } from "../../gen/mesh/v1/task_log.js";
import { decryptLine } from "../../security/encryption/decrypt.js";
import { callRedis, InvalidCursor } from "./errors.js";
import { Keyspace } from "./keyspace.js";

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
   * Returns one page of a task's log, which is empty if there is no log. Logs are small, so this reads
   * everything after the cursor.
   *
   * @throws InvalidCursor
   * @throws RedisUnavailable
   */
  async read(taskId: string, { attempt, limit, cursor }: LogQuery): Promise<LogPage> {
    if (!/^(\d{1,15}-\d{1,9})?$/.test(cursor)) throw new InvalidCursor();
    const from = cursor === "" ? "-" : `(${cursor}`;
    const entries = await callRedis(() =>
      this.redis.xrangeBuffer(this.keys.log(taskId), from, "+"),
    );
    const matches = entries.flatMap(([id, [, stored]]) => {
      const line = stored === undefined ? undefined : TaskLogLine.decode(stored);
      const isRequested = line !== undefined && (attempt === undefined || line.attempt === attempt);
      return isRequested ? [{ id: id.toString("latin1"), line }] : [];
    });
    const page = matches.slice(0, limit);
    return {
      lines: page.map(({ line }) => decryptLine(taskId, line, this.keyring)),
      nextCursor: matches.length > limit ? (page.at(-1)?.id ?? "") : "",
    };
  }
}
