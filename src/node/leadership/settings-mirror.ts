// While this node leads, copies the settings (schedules, queues, drained nodes) to Redis. The copy is only for
// recovery when all disks are lost but Redis is not.
import type { NodeContext } from "../context/node-context.js";

/**
 * Minimum interval between writes, so that a schedule that fires every second does not rewrite everything each
 * time.
 */
const MIN_INTERVAL_MS = 1_000;
/** The interval grows with the size of the settings. */
const BYTES_PER_SECOND = 64 * 1024;

/** Returns a function that schedules a write. Call it if the copy in Redis is unknown, as after a restore. */
export function mirrorSettings({
  machine,
  leadership,
  redis,
}: Pick<NodeContext, "machine" | "leadership" | "redis">): () => void {
  let timer: NodeJS.Timeout | undefined;
  let intervalMs = MIN_INTERVAL_MS;
  const write = (): void => {
    timer = undefined;
    if (leadership.leader === undefined) return;
    const settings = machine.settings();
    intervalMs = MIN_INTERVAL_MS + (settings.tables.length / BYTES_PER_SECOND) * 1_000;
    redis.settings.enqueue(settings);
  };
  const scheduleWrite = (): void => {
    if (leadership.leader !== undefined) timer ??= setTimeout(write, intervalMs).unref();
  };
  machine.onApplied(({ changesSettings }) => {
    if (changesSettings) scheduleWrite();
  });
  leadership.onChange(scheduleWrite);
  redis.onConnected(scheduleWrite);
  return scheduleWrite;
}
