// Prints the calls of one interface, slowest ratio first.
import { print } from "../../src/cli/terminal/output.js";
import { table } from "../../src/cli/terminal/table.js";
import { formatAmount, formatSpread } from "../measuring/format.js";
import { ratioSpreadOf, type Spread, spreadOf } from "../measuring/statistics.js";
import type { Round } from "./pairing.js";
import { type Requirement, type Size, SIZES, verdictsOf } from "./requirements.js";

export interface Timing {
  readonly name: string;
  /** Undefined if the call does not depend on a queue. */
  readonly size: Size | undefined;
  readonly requirement: Requirement | undefined;
  readonly rounds: readonly Round[];
}

export function printTimings(title: string, timings: readonly Timing[]): void {
  const rows = timings.map(rowOf).toSorted((a, b) => b.ratio.median - a.ratio.median);
  const hasRedis = rows.some(({ redisMs }) => !Number.isNaN(redisMs));
  const redisTitles = ["Redis ms", "ratio to Redis"];
  const titles = [
    title,
    "jobs",
    "ms",
    ...(hasRedis ? redisTitles : []),
    "submissions",
    "entries",
    "",
  ];
  const cells = rows.map((row) => [
    row.name,
    row.size === undefined ? "" : formatAmount(SIZES[row.size]),
    formatAmount(row.meshMs),
    ...(hasRedis ? [formatAmount(row.redisMs), formatSpread(row.ratio, formatMultiple)] : []),
    formatMultiple(row.toSubmission),
    formatAmount(row.entries),
    row.verdicts.map(({ text, isMet }) => `${isMet ? "met" : "MISSED"}: ${text}`).join("; "),
  ]);
  print();
  for (const line of table(titles, cells, Infinity)) print(line);
  const median = formatMultiple(spreadOf(rows.map(({ ratio }) => ratio.median)).median);
  const missed = rows.filter(({ verdicts }) => verdicts.some(({ isMet }) => !isMet)).length;
  print(
    hasRedis
      ? `The median ratio to Redis is ${median}. ${missed} of ${rows.length} rows miss a requirement.`
      : `The median call takes as long as ${median} submissions.`,
  );
}

function rowOf({ name, size, requirement, rounds }: Timing) {
  const valuesOf = (figure: keyof Round) => rounds.map((round) => round[figure]);
  const ratioTo = (figure: keyof Round): Spread =>
    ratioSpreadOf(valuesOf("meshMs"), valuesOf(figure));
  const toRedis = ratioTo("redisMs");
  const figures = {
    toRedis: toRedis.median,
    toSubmission: ratioTo("submissionMs").median,
    toOther: ratioTo("otherMs").median,
    // The mesh also writes entries in the background.
    entries: spreadOf(valuesOf("entries")).min,
  };
  return {
    name,
    size,
    ...figures,
    meshMs: spreadOf(valuesOf("meshMs")).median,
    redisMs: spreadOf(valuesOf("redisMs")).median,
    ratio: Number.isNaN(toRedis.median) ? ratioTo("submissionMs") : toRedis,
    verdicts: verdictsOf(figures, size, requirement),
  };
}

function formatMultiple(value: number): string {
  return value.toFixed(value < 100 ? 1 : 0);
}
