// Explores a scope's state space breadth-first, visiting each state once.
import type { RaftStatus } from "../../../src/raft/core/index.js";
import { Violation } from "../raft/violation.js";
import type { Scope } from "./scope.js";
import { Space, type State, type TakenStep } from "./space.js";

export interface Finding {
  readonly violation: Violation;
  /** The trace to the violation, one line per step. */
  readonly path: readonly string[];
}

export interface Exploration {
  /** Distinct states that were expanded. */
  readonly states: number;
  /** Distinct states, ignoring in-flight messages and the remaining event budget. */
  readonly clusters: number;
  /** Transitions, including those to known states. */
  readonly steps: number;
  /** The distance to the furthest state. */
  readonly depth: number;
  /** Whether the state space was exhausted. */
  readonly isExhausted: boolean;
  readonly finding: Finding | undefined;
}

/** The step by which a state was first reached. */
interface Origin extends TakenStep {
  readonly parentNumber: number;
}

export interface ExploreOptions {
  readonly maxStates?: number;
  /** Skips states that others subsume. Set to false to check that this hides nothing. */
  readonly isReduced?: boolean;
}

/** Stops at the first violation, or after `maxStates` states. */
export function explore(
  scope: Scope,
  { maxStates = Infinity, isReduced = true }: ExploreOptions = {},
): Exploration {
  const space = new Space(scope, isReduced);
  const origins: (Origin | undefined)[] = [];
  const progress = { states: 0, steps: 0, depth: 0 };
  const result = (isExhausted: boolean, finding?: Finding): Exploration => ({
    ...progress,
    clusters: space.seen.visited.keyCount,
    isExhausted,
    finding,
  });
  let number = 0;
  try {
    const first = space.start();
    space.seen.add(first, 0);
    origins.push(undefined);
    let level = [{ number, state: first }];
    while (level.length > 0) {
      const next: typeof level = [];
      for (const { number: parentNumber, state } of level) {
        if (space.seen.visited.covered.has(parentNumber)) continue;
        if (progress.states >= maxStates) return result(false);
        progress.states += 1;
        number = parentNumber;
        space.forEachNext(state, (after, taken) => {
          progress.steps += 1;
          if (!space.seen.add(after, origins.length)) return;
          next.push({ number: origins.length, state: after });
          origins.push({ ...taken, parentNumber });
        });
      }
      if (next.length > 0) progress.depth += 1;
      level = next;
    }
    return result(true);
  } catch (error) {
    if (!(error instanceof Violation)) throw error;
    return result(false, { violation: error, path: formatTrace(space, origins, number) });
  }
}

/** Returns the trace to a state, followed by the last step tried from it. */
function formatTrace(
  space: Space,
  origins: readonly (Origin | undefined)[],
  last: number,
): string[] {
  const { trail, scope } = space;
  const tracedSteps: TakenStep[] = [];
  for (let origin = origins[last]; origin !== undefined; origin = origins[origin.parentNumber]) {
    tracedSteps.unshift(origin);
  }
  const lines = (scope.opening ?? []).map((line) => `(${line})`);
  if (origins.length === 0) return lines;
  let state = space.start();
  for (const { at, step } of tracedSteps) {
    const after = space.successor(state, at, step) ?? state;
    for (const taken of space.trail) lines.push(describeStep(space, after, taken));
    state = after;
  }
  return [...lines, ...trail.map((taken) => describeStep(space, undefined, taken))];
}

/** Formats the server, its step and its resulting status. */
function describeStep(space: Space, after: State | undefined, { at, step }: TakenStep): string {
  const line = `${space.scope.ids[at] ?? ""} ${space.step(step).text}`;
  const status = after === undefined ? undefined : space.server(after, at).core?.status();
  return status === undefined ? line : `${line}  [${describeStatus(status)}]`;
}

const describeStatus = ({ role, term, lastIndex, persistedIndex, commit }: RaftStatus): string =>
  `${role} t${term}, log to ${lastIndex}, on disk to ${persistedIndex}, committed to ${commit}`;
