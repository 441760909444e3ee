// Generates task IDs. They are ULIDs, and further IDs in the same millisecond cost only an increment.
import { randomInt } from "node:crypto";

const CHARACTERS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/** All two-character strings. */
const PAIRS = Array.from(
  { length: 1_024 },
  (_, pair) => CHARACTERS.charAt(pair >> 5) + CHARACTERS.charAt(pair & 31),
);
/** Number of values of the last six characters, which act as a counter. */
const TAILS = 2 ** 30;
/** Number of values of five characters, which is half of the random part that precedes the counter. */
const HALF_HEAD = 2 ** 25;

/** Returns a generator of strictly increasing ULIDs. */
export function taskIds(): () => string {
  let atMs = 0;
  let head = "";
  let tail = TAILS;
  return () => {
    const nowMs = Date.now();
    tail += 1;
    if (nowMs > atMs || tail >= TAILS) {
      atMs = Math.max(nowMs, atMs + 1);
      head =
        written(atMs, 10) + written(randomInt(HALF_HEAD), 5) + written(randomInt(HALF_HEAD), 5);
      tail = randomInt(TAILS);
    }
    return `${head}${PAIRS[tail >> 20]}${PAIRS[(tail >> 10) & 1_023]}${PAIRS[tail & 1_023]}`;
  };
}

function written(value: number, length: number): string {
  let text = "";
  for (let rest = value; text.length < length; rest = Math.floor(rest / 32)) {
    text = CHARACTERS.charAt(rest % 32) + text;
  }
  return text;
}
