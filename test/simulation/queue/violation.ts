// A broken guarantee. A shrunk trace must break the same one as the original.
import { inspect, isDeepStrictEqual } from "node:util";

export class Violation extends Error {
  constructor(
    readonly rule: string,
    detail: string,
  ) {
    super(`${rule}: ${detail}`);
  }
}

export const show = (value: unknown): string =>
  inspect(value, { depth: 6, breakLength: Infinity, compact: true, maxStringLength: 900 });

export function check(condition: boolean, rule: string, detail: string): asserts condition {
  if (!condition) throw new Violation(rule, detail);
}

export function checkEqual(found: unknown, expected: unknown, rule: string, subject: string): void {
  if (!isDeepStrictEqual(found, expected))
    throw new Violation(rule, `${subject} is ${show(found)}, but should be ${show(expected)}`);
}

/** Compares rebuilt data with the original, and shows only the part around the first difference. */
export function checkSameText(
  found: string | undefined,
  expected: string | undefined,
  subject: string,
): void {
  if (found === expected) return;
  let at = 0;
  while (at < (found?.length ?? 0) && found?.[at] === expected?.[at]) at += 1;
  const excerpt = (text?: string) => text?.slice(Math.max(0, at - 60), at + 120);
  checkEqual(excerpt(found), excerpt(expected), "rebuild", `near byte ${at}, ${subject}`);
}
