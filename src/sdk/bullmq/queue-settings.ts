// BullMQ's queue-wide settings, as the pause and the limits of the mesh's queue. They apply only to the type of its
// jobs, because other applications can use the same queue. A setting for the whole queue is BullMQ's to change only
// if the queue has no other work.
import { QueueLimits } from "../../gen/mesh/v1/queue.js";
import { unsupported } from "./errors.js";
import type { MeshQueue, QueueStatus } from "./mesh-queue.js";
import { hasOtherWork } from "./other-work.js";

type Meta = Record<string, string>;
type Limit = "concurrency" | "rate";

const NO_LIMITS = QueueLimits.decode(new Uint8Array());
export const OBLITERATED_LIMITS = "concurrency,rate,weight,retention";
const LOCAL_FIELDS = new Set(["version", "opts.maxLenEvents"]);
/** The limit that each of BullMQ's fields belongs to. */
const LIMIT_OF_FIELD = new Map<string, Limit>([
  ["concurrency", "concurrency"],
  ["max", "rate"],
  ["duration", "rate"],
]);

export async function readMeta(queue: MeshQueue, status?: QueueStatus): Promise<Meta> {
  const { paused, concurrency, rate } = status ?? (await queue.status());
  return {
    ...queue.localMeta,
    ...(paused && { paused: "1" }),
    ...(concurrency > 0 && { concurrency: String(concurrency) }),
    ...(rate && { max: String(rate.count), duration: String(rate.perMs) }),
  };
}

function isForAll(status: QueueStatus, setting: Limit | "paused"): boolean {
  return Boolean(status[setting]) && !status.onlyFor[setting];
}

/** Whether writing these fields involves the mesh. */
export function isShared(fields: readonly string[]): boolean {
  return fields.some((field) => !LOCAL_FIELDS.has(field));
}

/** An undefined value removes its field. Returns how many of the fields existed. */
export async function writeMeta(
  queue: MeshQueue,
  values: Readonly<Record<string, string | number | undefined>>,
): Promise<number> {
  const fields = Object.keys(values);
  const status = isShared(fields) ? await queue.status() : undefined;
  const before = status ? await readMeta(queue, status) : { ...queue.localMeta };
  const changed = new Set<Limit>();
  for (const [field, value] of Object.entries(values)) {
    const limit = LIMIT_OF_FIELD.get(field);
    if (limit !== undefined) changed.add(limit);
    else if (LOCAL_FIELDS.has(field)) queue.localMeta[field] = String(value);
    else throw unsupported(`the queue field ${field}`, "store it in your own database");
  }
  const numberOf = (field: string): number => Number(values[field] ?? 0);
  const rate =
    numberOf("max") === 0
      ? undefined
      : { count: numberOf("max"), perMs: numberOf("duration"), burst: 0, fixedWindow: true };
  const limits = { ...NO_LIMITS, concurrency: numberOf("concurrency"), rate };
  const { session, meshName: name, taskType: type } = queue;
  for (const only of changed) {
    if (!(status && isForAll(status, only) && (await hasOtherWork(queue))))
      await session.change("limitQueue", { name, limits, only, type });
    else if (limits[only] && fields.some((field) => String(values[field]) !== before[field]))
      throw unsupported(
        `a second ${only} limit in the queue ${name}, which has one for all of its applications`,
        "remove that limit with taskmesh queue update, or give this application a namespace",
      );
  }
  return fields.filter((field) => field in before).length;
}

/** The event of a pause follows that of the last job that started, and the event of a resume precedes the next. */
export async function setPaused(queue: MeshQueue, isPaused: boolean): Promise<void> {
  const { session, meshName: name, taskType: type } = queue;
  const event = { event: isPaused ? "paused" : "resumed" };
  const request = { name, type, notice: JSON.stringify([event]) };
  const { published } = await session.change(isPaused ? "pauseQueue" : "resumeQueue", request);
  if (published === true) return;
  if (!isPaused && isForAll(await queue.status(), "paused") && (await hasOtherWork(queue))) return;
  await queue.transact([queue.publish(event)]);
  if (!isPaused) await session.change("resumeQueue", { name });
}

/**
 * Call it once the jobs are gone. If another application has tasks in the queue, it removes only the settings for
 * the jobs, and returns true.
 */
export async function leaveSharedQueue(queue: MeshQueue): Promise<boolean> {
  const { session, meshName: name } = queue;
  const { taskCount, onlyFor } = await queue.status();
  if (taskCount === 0) return false;
  const only = (["concurrency", "rate"] as const).filter((limit) => onlyFor[limit]).join();
  if (only !== "") await session.change("limitQueue", { name, limits: NO_LIMITS, only });
  if (onlyFor.paused) await session.change("resumeQueue", { name });
  return true;
}

/** Removes the settings. Without them and without tasks, the mesh no longer lists the queue. */
export async function forgetQueue({ session, meshName: name }: MeshQueue): Promise<void> {
  await session.change("limitQueue", {
    name,
    limits: NO_LIMITS,
    only: OBLITERATED_LIMITS,
  });
  await session.change("resumeQueue", { name, forget: true });
}
