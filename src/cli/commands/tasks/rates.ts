// Parses and formats the rate limits of queues, keys and named limits.
import { usageError } from "../../../tooling/exit.js";
import { textOf } from "../../../tooling/gateway-client.js";
import { durationParser } from "../../context.js";

export interface Rate {
  readonly count: number;
  readonly perMs: number;
}

export function rateText({ count, perMs }: Rate): string {
  return `${textOf(count)}/${periodText(perMs)}`;
}

/** Formats a period as `--rate` accepts it: "1s", "1m", "1500ms". */
function periodText(perMs: number): string {
  for (const [unitMs, unit] of [
    [3_600_000, "h"],
    [60_000, "m"],
    [1_000, "s"],
  ] as const) {
    if (perMs % unitMs === 0) return `${perMs / unitMs}${unit}`;
  }
  return `${perMs}ms`;
}

export function parseRate(flag: string, text: string): Rate {
  const [count = "", time = "", ...rest] = text.split("/").map((part) => part.trim());
  const hasValidCount = /^\d+$/.test(count) && Number(count) >= 1 && rest.length === 0;
  if (!hasValidCount || time === "") {
    throw usageError(`${flag} ${text}: expected a rate such as 10/1s`);
  }
  // "10/s" is 10/1s.
  return {
    count: Number(count),
    perMs: durationParser(flag)(/^\d/.test(time) ? time : `1${time}`),
  };
}
