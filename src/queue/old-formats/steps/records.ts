// The step records that formats 3 to 8 have stored.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";

export const KIND = { RUN: 1, SLEEP: 2, WAIT: 3, EVENT: 4, LINK: 5 };

/** A STEP record of the task's hash. */
export interface OldRecord {
  /** A KIND. */
  readonly kind: number;
  /** For an event, its slot. */
  readonly name: string;
  /** Differs from `name` for an event in a numbered slot. */
  readonly sentName: string;
  readonly atMs: number;
  readonly fence: number;
  readonly attempt: number;
  readonly durationMs: number | undefined;
  /** JSON text, or any reference to it unless `needsValue` is true. Empty or undefined if there is none. */
  readonly value: string | undefined;
}

/** Whether the conversion reads the record's value. It copies all others. */
export function needsValue({ kind, name }: Pick<OldRecord, "kind" | "name">): boolean {
  return kind !== KIND.LINK && name.startsWith(RESERVED_STEP_PREFIX);
}
