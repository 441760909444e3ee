// Ids of tasks that handlers submit: they follow from the parent's, so that an attempt that runs again, on
// whichever node, submits the same tasks.
import { createHash } from "node:crypto";

/** Of a ULID: the characters of its time, and those behind them. */
const TIME_LENGTH = 10;
const REST_LENGTH = 16;
/** Crockford's base 32, as ULIDs have it. */
const DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/** @param child tells the task from others of its type that the parent submits */
export function childId(parentId: string, type: string, child: string): string {
  const digest = createHash("sha256")
    .update(JSON.stringify([parentId, type, child]))
    .digest();
  const rest = [...digest.subarray(0, REST_LENGTH)].map((byte) => DIGITS[byte % DIGITS.length]);
  return parentId.slice(0, TIME_LENGTH) + rest.join("");
}
