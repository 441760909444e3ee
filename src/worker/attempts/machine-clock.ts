// The monotonic clock of the machine, which all its threads and processes read alike: each one's
// performance.now() counts from a start of its own.
import { own } from "./own-builtins.js";

const NS_PER_MS = 1_000_000;

/** Milliseconds since some moment of the machine's past. */
export function machineMs(): number {
  return Number(own.machineNs()) / NS_PER_MS;
}
