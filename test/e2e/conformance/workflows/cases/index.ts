// Every case, named after its group.
import type { Case, Cases } from "../case.js";
import { CHILD_CASES } from "./children.js";
import { DEPLOYS } from "./deploys.js";
import { HAZARDS } from "./hazards.js";
import { KILLED_PATTERNS, LOSSY_PATTERNS, PATTERNS, REMINDERS } from "./patterns.js";
import { RETRIES } from "./retries.js";
import { ROLLBACKS } from "./rollbacks.js";
import { STEPS } from "./steps.js";
import { TURNS } from "./turns.js";

export type NamedCase = readonly [name: string, spec: Case];

function named(groups: Readonly<Record<string, Cases>>): NamedCase[] {
  return Object.entries(groups).flatMap(([group, cases]) =>
    Object.entries(cases).map(([name, spec]): NamedCase => [`${group}: ${name}`, spec]),
  );
}

export const CASES = named({
  hazards: HAZARDS,
  patterns: { ...PATTERNS, ...REMINDERS },
  steps: STEPS,
  turns: TURNS,
  children: CHILD_CASES,
  rollbacks: ROLLBACKS,
  deploys: DEPLOYS,
  retries: RETRIES,
});

export const FAULTY_PATTERNS = named({ patterns: { ...LOSSY_PATTERNS, ...KILLED_PATTERNS } });
