// The task types that current and earlier workers have declared.
import type { WorkersJson } from "../../../contract/resources/cluster.js";
import { useResponse } from "../../state/responses.js";

/** The types change only when a worker joins or leaves. */
const SLOW_REFRESH = { minIntervalMs: 5_000 };

/** In alphabetical order. Empty until loaded. */
export function useTypes(): readonly string[] {
  return useResponse<WorkersJson>("workers", SLOW_REFRESH).data?.types ?? [];
}
