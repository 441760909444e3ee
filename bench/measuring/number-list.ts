// Parses an option that is a list of numbers, such as 3,5,9.
import { integerParser } from "../../src/cli/context.js";

/** Parses comma-separated integers from `min` to `max`. */
export function integerList(
  flag: string,
  min: number,
  max: number,
): (text: string) => readonly number[] {
  const parseInteger = integerParser(flag, min, max);
  return (text) => text.split(",").map((part) => parseInteger(part.trim()));
}
