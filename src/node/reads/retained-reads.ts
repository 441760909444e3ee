// Reads how far back the records of finished tasks reach, for the responses that report a task as missing.
import type { RetainedTasks } from "../../gen/mesh/v1/queue.js";
import { readOldestFinished } from "../../queue/redis/oldest-finished.js";
import { explainRetained } from "../../queue/why/retained.js";
import type { NodeContext } from "../context/node-context.js";
import { readCurrent } from "./catch-up.js";
import { unlessUnavailable } from "../../queue/redis/api-errors.js";
import type { ReadRetained } from "../api/retained-notes.js";

const MAX_QUEUES = 200;
/** Programs poll for tasks that do not exist, so a result is reused for this long. */
const REUSE_MS = 1_000;

export function retainedReader(node: NodeContext): ReadRetained {
  const { config, redis, machine, now } = node;
  const read = async (...[status, wanted]: Parameters<ReadRetained>): Promise<RetainedTasks> => {
    const allNames = wanted ?? (await redis.queues.names("", MAX_QUEUES + 1));
    const names = allNames.slice(0, MAX_QUEUES);
    const [counts, oldest] = await Promise.all([
      redis.queues.statusCounts(names),
      readOldestFinished(redis.reader, status, names),
    ]);
    const queues = names.map((name, at) => {
      const rule = machine.queues.limitsOf(name).retention;
      return { name, rule, count: counts[at]?.[status] ?? 0 };
    });
    const isPartial = names.length < allNames.length;
    const nowMs = Math.floor(now());
    return explainRetained({
      status,
      settings: config.retention,
      queues,
      oldest,
      isPartial,
      onlyQueue: wanted?.length === 1 ? wanted[0] : undefined,
      nowMs,
    });
  };
  const recent = new Map<string, Promise<RetainedTasks | undefined>>();
  return async (status, queues) => {
    if (!redis.state.connected) return undefined;
    const key = JSON.stringify([status, queues]);
    if (!recent.has(key)) {
      recent.set(key, unlessUnavailable(readCurrent(node, () => read(status, queues))));
      setTimeout(() => recent.delete(key), REUSE_MS).unref();
    }
    return recent.get(key);
  };
}
