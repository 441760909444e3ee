// Generates task IDs. They are ULIDs, and further IDs in the same millisecond cost only an increment.
import { randomInt } from "node:crypto";

const CHARACTERS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/** All two-character strings. */
const PAIRS = Array.from(
  { length: 1_024 },
  (_, pair) => CHARACTERS.charAt(pair >> 5) + CHARACTERS.charAt(pair & 31),
);
/** Number of values of the last six characters, which act as a counter. */
const TAIL_RANGE = 2 ** 30;
/** Number of values of five characters, which is half of the random part that precedes the counter. */
const HALF_HEAD_RANGE = 2 ** 25;

/** Returns a generator of strictly increasing ULIDs. */
export function createTaskIdGenerator(): () => string {
  let timestampMs = 0;
  let head = "";
  let tail = TAIL_RANGE;
  return () => {
    const nowMs = Date.now();
    tail += 1;
    if (nowMs > timestampMs || tail >= TAIL_RANGE) {
      timestampMs = Math.max(nowMs, timestampMs + 1);
      head =
        toBase32(timestampMs, 10) +
        toBase32(randomInt(HALF_HEAD_RANGE), 5) +
        toBase32(randomInt(HALF_HEAD_RANGE), 5);
      tail = randomInt(TAIL_RANGE);
    }
    return `${head}${PAIRS[tail >> 20]}${PAIRS[(tail >> 10) & 1_023]}${PAIRS[tail & 1_023]}`;
  };
}

function toBase32(value: number, length: number): string {
  let text = "";
  for (let rest = value; text.length < length; rest = Math.floor(rest / 32)) {
    text = CHARACTERS.charAt(rest % 32) + text;
  }
  return text;
}
