// In BullMQ 5, the waiting jobs of a paused queue have the type "paused". In BullMQ 6 they keep the type "wait".
import type { Job, Queue } from "bullmq";
import { pausedTabRestorer } from "./bull-board.js";
import { define, original } from "./prototypes.js";

const DEFAULT_TYPES = [
  "active",
  "completed",
  "delayed",
  "failed",
  "paused",
  "prioritized",
  "waiting",
  "waiting-children",
];
const WAITING_TYPES = new Set(["wait", "waiting", "paused"]);

/** The types that a getter of BullMQ 5 reads for its argument. */
function requestedTypes(types: string | readonly string[] | undefined): string[] {
  const given = [types ?? []].flat();
  if (given.length === 0) return DEFAULT_TYPES;
  return [...new Set(given.includes("waiting") ? [...given, "paused"] : given)];
}

/** BullMQ 6's type for each of BullMQ 5's, or undefined if that has no jobs at present. */
async function storedTypes(
  queue: Queue,
  types: readonly string[],
): Promise<(string | undefined)[]> {
  const isPaused = types.some((type) => WAITING_TYPES.has(type)) && (await queue.isPaused());
  return types.map((type) => {
    if (!WAITING_TYPES.has(type)) return type;
    return (type === "paused") === isPaused ? "wait" : undefined;
  });
}

export function restorePausedState(prototype: Queue): void {
  const getJobCounts = original<Promise<Record<string, number>>>(prototype, "getJobCounts");
  const getJobs = original<Promise<Job[]>>(prototype, "getJobs");
  const clean = original<Promise<string[]>>(prototype, "clean");
  const asWait = (type: string): string => (WAITING_TYPES.has(type) ? "wait" : type);
  const restorePausedTab = pausedTabRestorer(prototype);
  define(prototype, {
    async getJobCounts(...given: string[]) {
      const types = requestedTypes(given);
      const [stored, counts] = await Promise.all([
        storedTypes(this, types),
        getJobCounts(this, ...types.map(asWait)),
      ]);
      // bull-board reads the counts of all types, and then its tabs.
      if (given.length === 0 && stored[types.indexOf("paused")] !== undefined) restorePausedTab();
      return Object.fromEntries(types.map((type, n) => [type, counts[stored[n] ?? ""] ?? 0]));
    },
    async getJobs(given?: string | string[], ...range: unknown[]) {
      const stored = await storedTypes(this, requestedTypes(given));
      const present = stored.filter((type) => type !== undefined);
      return present.length === 0 ? [] : getJobs(this, present, ...range);
    },
    async clean(grace: number, limit: number, type = "completed") {
      if (!WAITING_TYPES.has(type)) return clean(this, grace, limit, type);
      const [stored] = await storedTypes(this, [type]);
      return stored === undefined ? [] : clean(this, grace, limit, stored);
    },
  });
}
