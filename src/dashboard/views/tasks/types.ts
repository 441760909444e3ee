// The task types that live workers handle.
import type { WorkersJson } from "../../../contract/resources/cluster.js";
import { useResponse } from "../../state/responses.js";

/** The types change only when a worker joins or leaves. */
const SLOW_REFRESH = { minIntervalMs: 5_000 };

/** In alphabetical order. Empty until loaded. */
export function useTypes(): readonly string[] {
  const workers = useResponse<WorkersJson>("workers", SLOW_REFRESH).data?.workers ?? [];
  const liveWorkers = workers.filter(({ state }) => state !== "lost");
  // "*" stands for a fallback handler and is not a type.
  return [...new Set(liveWorkers.flatMap(({ types }) => types))]
    .filter((type) => type !== "*")
    .sort();
}
