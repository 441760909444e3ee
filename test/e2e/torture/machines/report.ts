// Formats the outcome of a step of the machine torture.
import { labelOf } from "../../deploy/servers/fault-catalogue.js";
import type { Step } from "./sequence.js";
import type { Outcome, Phase } from "./trial.js";

const seconds = (ms: number): string => (ms / 1_000).toFixed(1);
/** In UTC, like the logs. */
const clock = (atMs: number): string => new Date(atMs).toISOString().slice(11, 19);

/** One line for the step, and an indented one for each violation and for the first failed call. */
export function linesOf(step: Step, outcome: Outcome): string[] {
  const { placement, phases, violations, failedCalls } = outcome;
  const { machines, leader, primary } = placement;
  const checks = [...new Set(violations.map(({ check }) => check))];
  const parts = [
    `${checks.length === 0 ? "ok" : `FAILED (${checks.join(", ")})`} ${labelOf(step)}`,
    `${machines.join("-") || "all"}, leader ${leader}, primary ${primary}`,
    ...phases.map(textOf),
    `${failedCalls.length} failed calls`,
  ];
  return [
    parts.join(" | "),
    ...violations.map(({ check, message }) => `  ${check}: ${message}`),
    ...failedCalls
      .slice(0, 1)
      .map(({ kind, atMs, error = "" }) => `  ${clock(atMs)} ${kind}: ${error.split("\n")[0]}`),
  ];
}

function textOf({ name, startedAtMs, pausesMs, namedAfterMs }: Phase): string {
  const named = namedAfterMs === undefined ? "" : `, named in ${seconds(namedAfterMs)} s`;
  return `${clock(startedAtMs)} ${name}: paused ${pausesMs.map(seconds).join("/")} s${named}`;
}
