// What a scenario consists of, and the waits and checks that scenarios share.
import type { Narration, Steps } from "./steps.js";
import type { MeshSpec, ScenarioMesh } from "./scenario-mesh.js";
import { setTimeout as sleep } from "node:timers/promises";
import { until } from "../../tooling/until.js";
import { completedOnce, isFinished, type ObservedTask } from "./scenario-client.js";

/** Sizes that the user can set. Each scenario reads only those it offers. */
export interface Sizes {
  readonly tasks: number;
  readonly taskMs: number;
  /** Duration of the fault. */
  readonly forMs: number;
  /** Submissions per second. */
  readonly rate: number;
  /** Number of repetitions. */
  readonly rounds: number;
}

/** A measurement or count. */
export interface Measurement {
  /** JSON field name, including the unit. */
  readonly key: string;
  readonly label: string;
  readonly value: number;
  readonly unit: string | undefined;
}

export function figure(key: string, label: string, value: number, unit?: string): Measurement {
  return { key, label, value, unit };
}

/** A guarantee of the mesh, and the result of checking it. */
export interface GuaranteeCheck {
  readonly promise: string;
  readonly found: string;
  readonly held: boolean;
}

export interface Outcome {
  readonly figures: readonly Measurement[];
  readonly promises: readonly GuaranteeCheck[];
}

/** The context in which a scenario runs. */
export interface ScenarioContext {
  readonly mesh: ScenarioMesh;
  readonly narration: Narration;
  readonly steps: Steps;
  /** Aborted when the scenario is stopped. */
  readonly signal: AbortSignal;
  readonly sizes: Sizes;
}

export interface Scenario {
  readonly meshSpec: MeshSpec;
  /** @throws ExitError if the experiment could not be run */
  run(context: ScenarioContext): Promise<Outcome>;
}

// Waits for a scenario's tasks to reach a state, and checks their outcomes.

const WAIT_TIMEOUT_MS = 120_000;

/** Waits until `isSatisfied` returns true, and resolves with all tasks. */
export function waitForTasks(
  context: ScenarioContext,
  condition: string,
  isSatisfied: (tasks: readonly ObservedTask[]) => boolean,
): Promise<readonly ObservedTask[]> {
  const poll = async (): Promise<readonly ObservedTask[] | undefined> => {
    const tasks = await context.mesh.client.tasks();
    return isSatisfied(tasks) ? tasks : undefined;
  };
  return until(condition, poll, { signal: context.signal, timeoutMs: WAIT_TIMEOUT_MS });
}

/** Waits until the given tasks have finished, and resolves with all tasks. */
export function waitUntilFinished(
  context: ScenarioContext,
  ids: readonly string[],
): Promise<readonly ObservedTask[]> {
  return waitForTasks(context, `${ids.length} tasks finish`, (tasks) => {
    const finishedIds = new Set(tasks.filter(isFinished).map(({ id }) => id));
    return ids.every((id) => finishedIds.has(id));
  });
}

/**
 * Checks that every acknowledged task completed exactly once, and that no rejected submission created a task.
 * @param unknownOutcomes the number of submissions that were neither acknowledged nor definitely rejected
 */
export function completedOnceCheck(
  ids: readonly string[],
  tasks: readonly ObservedTask[],
  unknownOutcomes = 0,
): GuaranteeCheck {
  const completedIds = new Set(tasks.filter(completedOnce).map(({ id }) => id));
  const done = ids.filter((id) => completedIds.has(id)).length;
  const acknowledged = new Set(ids);
  const unacknowledged = tasks.filter(({ id }) => !acknowledged.has(id)).length;
  const suffix =
    unacknowledged === 0 ? "" : `, and ${unacknowledged} more that were not acknowledged`;
  return {
    promise: `each of the ${ids.length} acknowledged tasks completed exactly once`,
    found: `${done} of ${ids.length}${suffix}`,
    held:
      done === ids.length && acknowledged.size === ids.length && unacknowledged <= unknownOutcomes,
  };
}

/** Checks that Redis, the assignment table and the log agree. */
export async function auditCheck(context: ScenarioContext): Promise<GuaranteeCheck> {
  const audit = (): Promise<number> => context.mesh.client.countInconsistencies();
  const count = await until("the mesh is audited", audit, { signal: context.signal });
  return {
    promise: "Redis, the assignment table and the log agree",
    found: count === 0 ? "no inconsistencies" : `${count} inconsistencies`,
    held: count === 0,
  };
}

/** Shows the elapsed seconds and `text` until the fault that began at `fromMs` has lasted long enough. */
export async function waitOutFault(
  { narration, sizes, signal }: ScenarioContext,
  fromMs: number,
  text: () => string,
): Promise<void> {
  for (;;) {
    const remainingMs = fromMs + sizes.forMs - Date.now();
    if (remainingMs <= 0) return;
    await sleep(Math.min(remainingMs, 200), undefined, { signal });
    const seconds = Math.round((Date.now() - fromMs) / 1_000);
    narration.showProgress(seconds, Math.round(sizes.forMs / 1_000), text());
  }
}
