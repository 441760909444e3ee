// The size limit of results, step values and the data of jobs. Such a value stays whole: it is one item of one log
// entry, and one string in Redis.

const MIB = 1_048_576;

/** In bytes of JSON. */
export const MAX_VALUE_BYTES = 16 * MIB;
/** The default limit for the data of a native task. */
export const SMALL_VALUE_BYTES = MIB;
/** Leaves room for the envelope in which a framework stores a job's data. */
export const MAX_JOB_DATA_BYTES = MAX_VALUE_BYTES + 65_536;

/** The most that a value of this size takes in Redis. Encryption adds a third and a header. */
export function maxStoredBytes(bytes: number): number {
  return Math.ceil(1.5 * bytes);
}

/** Describes a value that exceeds its limit. Worded to follow the value's name. */
export function tooLargeRule(bytes: number | "too many", maxBytes: number): string {
  return `has ${bytes} bytes of JSON; the maximum is ${maxBytes}: store it elsewhere and use a reference`;
}
