// The data that is embedded in a trace page.
import type { Failure, NodeView, TraceStep } from "../check/verdict.js";
import { excerpt } from "./excerpt.js";

/** Of any earlier steps, only the key steps are kept. */
const MAX_STEPS = 3_000;

export interface PageData extends Omit<Failure, "steps"> {
  readonly exercise: string;
  readonly steps: readonly PageStep[];
  readonly omittedSteps: number;
  /** Each distinct view, once. */
  readonly views: readonly NodeView[];
}

export interface PageStep extends Omit<TraceStep, "nodes"> {
  /** Positions in `views`. */
  readonly views: readonly number[];
  /** Whether the terminal shows it too. */
  readonly isKey: boolean;
}

export function pageData(
  exercise: string,
  failure: Failure,
  relevant: RegExp | undefined,
): PageData {
  const keySteps = new Set(excerpt(failure.steps, relevant));
  const kept = failure.steps.filter(
    (step, at, all) => keySteps.has(step) || at >= all.length - MAX_STEPS,
  );
  const views = [...new Set(kept.flatMap(({ nodes }) => nodes))];
  const steps = kept.map((step) => {
    const { nodes, ...rest } = step;
    return { ...rest, views: nodes.map((view) => views.indexOf(view)), isKey: keySteps.has(step) };
  });
  return { ...failure, exercise, steps, views, omittedSteps: failure.steps.length - steps.length };
}
