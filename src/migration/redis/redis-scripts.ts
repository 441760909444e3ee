// Runs the scripts that take jobs out of BullMQ's Redis and write them to it. They exchange the StoredItem of
// redis-format.ts as JSON.
//
// An import first freezes the queues: it renames their lists, so that no worker can reach those jobs. It then takes
// the frozen jobs in batches, each of which stays in a journal until the mesh has stored it.
import { readdirSync, readFileSync } from "node:fs";
import type { Redis } from "ioredis";
import { assembleScript } from "../../queue/redis/script.js";
import { SCORE_UNITS_PER_MS } from "./redis-format.js";

/** The prefix of a queue's frozen lists and journal. */
export const TRANSIT = "taskmesh-import:";
/** The value of `paused` in a queue that an import has paused, and of its locks. BullMQ checks only that they exist. */
export const HELD = "taskmesh-import";
/** A field of `meta`, which records that the queue had a repeatable job as BullMQ stored it before 5.10. */
export const EARLY_FIELD = `${TRANSIT}early-repeatables`;
/** In the order in which they move. Runnable jobs come first, so the mesh can start them early. */
const JOB_LISTS = [
  "paused",
  "wait",
  "prioritized",
  "delayed",
  "waiting-children",
  "failed",
  "completed",
] as const;
/** A scheduler moves with its next job, so only those without one remain for the last list. */
export const LISTS = [...JOB_LISTS, "repeat"] as const;
export type List = (typeof LISTS)[number];
/** Limits how long a freeze blocks Redis. */
export const MAX_RUNNING_FLOW_JOBS = 10_000;

/** What a freeze has covered. It is "none" if the running flows are too large. */
export type Freeze = "all schedulers" | "some schedulers" | "none";

/** The table `shared` in Lua. */
const SHARED = JSON.stringify({
  transit: TRANSIT,
  held: HELD,
  earlyField: EARLY_FIELD,
  lists: LISTS,
  jobSets: JOB_LISTS.filter(isSortedSet),
  scoreUnitsPerMs: SCORE_UNITS_PER_MS,
});
const FOLDER = new URL("./scripts/", import.meta.url);
/** Read now, because a deploy may replace the files while an import runs. */
const SOURCES = new Map(
  readdirSync(FOLDER)
    .filter((file) => file.endsWith(".lua"))
    .map((file) => [
      file,
      assembleScript(file, (one) => readFileSync(new URL(one, FOLDER), "utf8")),
    ]),
);

export function isSortedSet(list: List): boolean {
  return list !== "wait" && list !== "paused";
}

/**
 * @param file a file in scripts/
 * @param args the table `args` in Lua. `queue` is the prefix and the name, and selects the slot in a cluster.
 */
export function runScript(redis: Redis, file: string, args: { queue: string }): Promise<unknown> {
  const source = SOURCES.get(file);
  if (source === undefined) throw new Error(`the script ${file} is missing`);
  // Redis cannot decode the escape of an unpaired surrogate.
  const wellFormed = (_: string, value: unknown): unknown =>
    typeof value === "string" ? value.toWellFormed() : value;
  return redis.eval(source, 1, `${args.queue}:meta`, JSON.stringify(args, wellFormed), SHARED);
}
