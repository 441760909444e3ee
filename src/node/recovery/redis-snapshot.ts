// Reads the tasks, keys and settings in Redis as a snapshot, for a recovery without any disk.
import { createReadStream, createWriteStream } from "node:fs";
import { pipeline } from "node:stream/promises";
import type { Redis } from "ioredis";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { RedisDump } from "../../queue/redis/dump.js";
import type { RedisKeys } from "../../queue/redis/keys.js";
import { decodeRunState, definitionOf } from "../../queue/redis/records/run-state.js";
import { readSettings } from "../../queue/redis/apply/background-writes.js";
import { encodeFrame, SNAPSHOT_FORMAT, STATE_LAYOUT } from "../../queue/state/snapshot-format.js";
import { logIndex } from "../../raft/index.js";
import { RecoveryRefused } from "./errors.js";
import type { SurvivingState } from "./recovered-state.js";

export interface RedisSnapshot extends SurvivingState {
  /** The log index of the stored settings, if there are any. */
  readonly settingsIndex: number | undefined;
  readonly tasks: number;
  readonly running: number;
}

/**
 * Reads all of the mesh's data in Redis. Every node must be stopped, so that nothing writes meanwhile.
 * @param tempFile a temporary file for the data, which may not fit in memory
 * @throws RecoveryRefused, RedisUnavailable, DumpLost
 */
export async function snapshotFromRedis(
  { redis, keys }: { readonly redis: Redis; readonly keys: RedisKeys },
  tempFile: string,
  nowMs: number,
): Promise<RedisSnapshot> {
  // A node or a recovery may have been killed during a dump.
  await RedisDump.removeAbandoned({ redis, keys });
  const dump = await RedisDump.begin({ redis, keys });
  if (dump === undefined) {
    throw new RecoveryRefused("Redis is only partially restored and cannot be used for recovery");
  }
  const totals = { tasks: 0, keys: 0, running: 0, lastAtMs: 0 };
  const body = createWriteStream(tempFile, { mode: 0o600 });
  await pipeline(async function* () {
    for await (const piece of dump.pieces()) {
      if (piece.kind === "keys") {
        totals.keys += piece.keys.length;
        yield encodeFrame({ $case: "keys", value: { keys: [...piece.keys] } });
        continue;
      }
      totals.tasks += piece.tasks.length;
      for (const task of piece.tasks) {
        const runState = decodeRunState(task.state);
        const { createdAtMs } = definitionOf(runState);
        totals.lastAtMs = Math.max(
          totals.lastAtMs,
          createdAtMs,
          runState.startedAtMs,
          runState.finishedAtMs,
        );
        if (runState.status === TaskStatus.RUNNING) totals.running += 1;
      }
      yield encodeFrame({ $case: "tasks", value: { tasks: [...piece.tasks] } });
    }
    yield encodeFrame({ $case: "end", value: { tasks: totals.tasks, keys: totals.keys } });
  }, body);
  const settings = await readSettings(redis, keys);
  const { index, term } = dump;
  const header = encodeFrame({
    $case: "header",
    value: {
      format: SNAPSHOT_FORMAT,
      stateLayout: STATE_LAYOUT,
      redisIndex: index,
      tableIndex: index,
      lastAtMs: Math.max(totals.lastAtMs, nowMs),
    },
  });
  async function* read(): AsyncGenerator<Uint8Array, void, void> {
    yield* [header, settings?.tables ?? new Uint8Array()];
    yield* createReadStream(tempFile) as AsyncIterable<Buffer>;
  }
  return {
    // The last change of a task is no later than the last entry.
    last: { index, term, atMs: totals.lastAtMs || nowMs },
    snapshot: { index: logIndex(index), read },
    entries: () => [],
    settingsIndex: settings?.index,
    tasks: totals.tasks,
    running: totals.running,
  };
}
