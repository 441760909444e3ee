// Parses an option that is a list of numbers, such as 3,5,9.
import { integer } from "../../src/cli/context.js";

/** Parses comma-separated integers from `min` to `max`. */
export function wholeNumbers(
  flag: string,
  min: number,
  max: number,
): (text: string) => readonly number[] {
  const one = integer(flag, min, max);
  return (text) => text.split(",").map((part) => one(part.trim()));
}
