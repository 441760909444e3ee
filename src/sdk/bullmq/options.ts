// Interprets BullMQ's options. They are stored as they were given, and plain JavaScript can give any type, so each
// reader converts them as BullMQ's Redis backend does.
import type { JobsOptions } from "bullmq";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { unsupported } from "./errors.js";

/** Rejects what the backend cannot honour. As on Redis, unknown options are stored and have no effect. */
export function checkOptions(opts: JobsOptions): void {
  if ((opts as { group?: { id?: unknown } | null }).group?.id !== undefined)
    throw unsupported("the option group of BullMQ Pro", "remove it, or use concurrency keys");
  const { externalIdLength } = TRANSACTION_LIMITS;
  if ((opts.jobId?.length ?? 0) > externalIdLength)
    throw unsupported(`a jobId of over ${externalIdLength} characters`, "use a hash of it");
}

/** BullMQ tests flags in Lua, where 0 and "" are true. */
export function isEnabled(flag: unknown): boolean {
  return flag !== undefined && flag !== null && flag !== false;
}

/** Converts a numeric string or a date. Undefined if the value is absent or not numeric. */
export function numberOf(value: unknown): number | undefined {
  const number = typeof value === "boolean" || value === "" ? NaN : Number(value ?? NaN);
  return Number.isNaN(number) ? undefined : number;
}

/** Converts an ID or a name, which is often a number. */
export function textOf(value: string | number): string {
  return String(value);
}
