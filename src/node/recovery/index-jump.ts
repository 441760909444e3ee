// Chooses the index at which a recovered log continues. A fence is a log index, so it must be higher than
// any index that the lost mesh can have reached.
import { MAX_INDEX } from "../../queue/state/committed-entry.js";
import { RecoveryRefused } from "./errors.js";

/** An upper limit on the rate at which a mesh writes entries. Under load, commands share an entry. */
const PEAK_ENTRIES_PER_MS = 10;
/** After this time the jump grows more slowly, so that a very old backup still fits in the index range. */
const PEAK_DURATION_MS = 30 * 86_400_000;
const AVERAGE_ENTRIES_PER_MS = 1;
/** Covers a clock that is almost three hours behind. */
const MIN_JUMP = 100_000_000;
/** Leaves a quarter of the range to the recovered mesh. */
const MAX_RECOVERED_INDEX = Math.floor(MAX_INDEX * 0.75);

export interface JumpEvidence {
  readonly nowMs: number;
  /** The highest index that Redis or the operator knows of; 0 for none. */
  readonly knownIndex: number;
}

/**
 * Returns the index at which the recovered log continues. For one source it grows faster than a log does. A
 * second restore of a backup therefore starts above the fences of the first, even if nothing remains of that
 * mesh. To preserve this, `knownIndex` counts only if it disproves the estimate.
 *
 * @param last the last entry that survives
 * @throws RecoveryRefused if the index would be too high
 */
export function recoveredIndex(
  last: { readonly index: number; readonly atMs: number },
  { nowMs, knownIndex }: JumpEvidence,
): number {
  const elapsedMs = Math.max(0, Math.ceil(nowMs - last.atMs));
  const peakMs = Math.min(elapsedMs, PEAK_DURATION_MS);
  const maxWritten = peakMs * PEAK_ENTRIES_PER_MS + (elapsedMs - peakMs) * AVERAGE_ENTRIES_PER_MS;
  const estimate = last.index + maxWritten + MIN_JUMP;
  const index = knownIndex < estimate ? estimate : knownIndex + MIN_JUMP;
  if (index <= MAX_RECOVERED_INDEX) return index;
  throw new RecoveryRefused(
    `to keep fences increasing, the log would continue at entry ${index}, above the limit of ` +
      `${MAX_RECOVERED_INDEX}: check --above-fence and this machine's clock (the last entry, ` +
      `${last.index}, is from ${new Date(last.atMs).toISOString()})`,
  );
}
