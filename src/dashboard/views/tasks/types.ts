// The task types that live workers handle.
import type { WorkersJson } from "../../../contract/resources/cluster.js";
import { useResponse } from "../../state/responses.js";

/** The types change only when a worker joins or leaves. */
const SELDOM = { pauseMs: 5_000 };

/** In alphabetical order. Empty until loaded. */
export function useTypes(): readonly string[] {
  const workers = useResponse<WorkersJson>("workers", SELDOM).data?.workers ?? [];
  const living = workers.filter(({ state }) => state !== "lost");
  // "*" stands for a fallback handler and is not a type.
  return [...new Set(living.flatMap(({ types }) => types))].filter((type) => type !== "*").sort();
}
