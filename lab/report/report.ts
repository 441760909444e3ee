// Formats the verdict of a check for the terminal.
import path from "node:path";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import type { Verdict } from "../check/verdict.js";
import type { Exercise } from "../exercises.js";

const LEGEND = "t3 is term 3; 7@2 is entry 7 of term 2; +1 is one entry";

export function report(exercise: Exercise, verdict: Verdict): string {
  if (verdict.kind === "passed") {
    return `PASSED: ${verdict.calls} calls to your code in ${verdict.runs} simulated runs.`;
  }
  const { property, detail, trace } = verdict;
  const sections = [`FAILED: ${property.name}\n${property.meaning}`, indent(detail)];
  if (trace.length > 0) {
    const legend = exercise.scenario === "raft" ? ` (${LEGEND})` : "";
    sections.push(`Trace${legend}:\n${indent(trace.join("\n"))}`);
  }
  sections.push(`Read ${exercise.page}`);
  return sections.join("\n\n");
}

/** Relative to the repository root, if the file is inside it. */
export function shortPath(file: string): string {
  return file.startsWith(packageRoot) ? path.relative(packageRoot, file) : file;
}

function indent(text: string): string {
  return text.replace(/^(?=.)/gm, "  ");
}
