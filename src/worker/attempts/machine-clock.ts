// The machine's monotonic clock, shared by all its threads and processes. In contrast, performance.now() has a
// different origin in each.
import { builtins } from "./builtins.js";

const NS_PER_MS = 1_000_000;

/** Milliseconds since an arbitrary fixed point. */
export function machineMs(): number {
  return Number(builtins.machineNs()) / NS_PER_MS;
}
