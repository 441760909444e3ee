// A trace is the whole input of a run. Each step has its own seed, so removing one does not change the others.
import { Prng } from "../raft/prng.js";
import { FAULT_ACTIONS } from "./faults.js";
import { type Actions, oneOf } from "./workload/action.js";
import { BULLMQ_ACTIONS } from "./workload/bullmq.js";
import { CELERY_ACTIONS } from "./workload/celery.js";
import { COUNTER_ACTIONS } from "./workload/counters.js";
import { DAMAGE_ACTIONS } from "./workload/damage.js";
import { FAILURE_ACTIONS } from "./workload/failures.js";
import { FULL_REDIS_ACTIONS } from "./workload/full-redis.js";
import { KEYED_ACTIONS } from "./workload/keyed.js";
import { LIMIT_ACTIONS } from "./workload/limits.js";
import { RACE_ACTIONS } from "./workload/races.js";
import { READ_ACTIONS } from "./workload/reads.js";
import { SETTING_ACTIONS } from "./workload/settings.js";
import { TASK_ACTIONS } from "./workload/tasks.js";
import { WORKER_ACTIONS } from "./workload/workers.js";
import { WORKFLOW_ACTIONS } from "./workload/workflows.js";
import { JOURNAL_ACTIONS } from "./workload/journals.js";
import { SAGA_ACTIONS } from "./workload/sagas.js";

const SHARED = {
  ...RACE_ACTIONS,
  ...SETTING_ACTIONS,
  ...WORKER_ACTIONS,
  ...FAULT_ACTIONS,
  ...FULL_REDIS_ACTIONS,
  ...DAMAGE_ACTIONS,
  ...READ_ACTIONS,
};
const MIXED: Actions = {
  ...TASK_ACTIONS,
  ...WORKFLOW_ACTIONS,
  ...BULLMQ_ACTIONS,
  ...CELERY_ACTIONS,
  ...COUNTER_ACTIONS,
  ...SHARED,
};
export const ACTIONS: Actions = {
  ...MIXED,
  ...SAGA_ACTIONS,
  ...JOURNAL_ACTIONS,
  ...KEYED_ACTIONS,
  ...FAILURE_ACTIONS,
  ...LIMIT_ACTIONS,
};
const WORKLOADS = [
  TASK_ACTIONS,
  { ...BULLMQ_ACTIONS, ...CELERY_ACTIONS },
  { ...TASK_ACTIONS, ...WORKFLOW_ACTIONS },
  MIXED,
  COUNTER_ACTIONS,
  FULL_REDIS_ACTIONS,
];

export interface Trace {
  /** Selects the profile. */
  readonly seed: number;
  readonly steps: readonly (readonly [action: string, seed: number])[];
}

/** Each seed omits some actions and favours others, which finds more than one fixed mix (swarm testing). */
function draw(random: Prng, actions: Actions, count: number): string[] {
  const names = Object.entries(actions).flatMap(([name, { weight }]) =>
    Array.from({ length: 10 * weight * oneOf(random, 0, 1, 1, 4) }, () => name),
  );
  return Array.from({ length: count }, () => random.pick(names) ?? "submit");
}

function drawNames(random: Prng, workload: Actions): string[] {
  // Most other calls stop the leader from predicting, so there are few of them.
  if (workload === COUNTER_ACTIONS || workload === KEYED_ACTIONS)
    return draw(random, { ...workload, ...SHARED }, oneOf(random, 2, 4, 6)).flatMap((name) => [
      workload === KEYED_ACTIONS ? "addKeyed" : "addNumbered",
      name,
    ]);
  if (workload === FULL_REDIS_ACTIONS)
    return draw(random, MIXED, oneOf(random, 1, 1, 1, 2)).flatMap((name) => [
      "drainFullRedis",
      name,
    ]);
  if (workload === LIMIT_ACTIONS)
    return draw(random, { ...TASK_ACTIONS, ...SHARED }, oneOf(random, 8, 16)).flatMap((name) => [
      "submitLimited",
      oneOf(random, ...Object.keys(workload)),
      name,
    ]);
  if (workload === SAGA_ACTIONS || workload === FAILURE_ACTIONS)
    return draw(random, { ...TASK_ACTIONS, ...SHARED }, oneOf(random, 8, 16, 24)).flatMap(
      (name) => [oneOf(random, ...Object.keys(workload)), name],
    );
  // Later work hides a lost wake-up, so some traces have only a few calls, followed by faults.
  if (random.chance(0.4))
    return [
      ...draw(random, workload, random.between(2, 5)),
      oneOf(random, "changeLeader", "loseReply"),
      "faultSeries",
    ];
  return draw(random, { ...workload, ...SHARED }, oneOf(random, 20, 40, 80));
}

export function generateTrace(seed: number): Trace {
  const random = new Prng(seed);
  const workload = WORKLOADS[seed % WORKLOADS.length] ?? {};
  // Half of the seeds with only native tasks also have sagas. Half of those record facts, and the others old markers.
  const hasSagas = workload === TASK_ACTIONS && seed % 100 >= 50;
  const sagas = seed % 200 >= 100 ? JOURNAL_ACTIONS : SAGA_ACTIONS;
  // Half of the seeds for the predictor add under keys.
  const hasKeys = workload === COUNTER_ACTIONS && seed % 200 >= 100;
  // Half of the seeds with native tasks and workflows have failures with effects instead.
  const hasFailures = workload === WORKLOADS[2] && seed % 200 >= 100;
  const special = hasSagas ? sagas : hasKeys ? KEYED_ACTIONS : hasFailures && FAILURE_ACTIONS;
  // Half of the mixed seeds have tenants and named limits instead.
  const hasLimits = workload === MIXED && seed % 200 >= 100;
  const names = drawNames(random, special || (hasLimits ? LIMIT_ACTIONS : workload));
  // The position keeps the seeds distinct, and with them the IDs that the steps generate.
  return {
    seed,
    steps: names.map((name, position) => [name, random.below(10_000) * 100 + position]),
  };
}

export const formatTrace = ({ seed, steps }: Trace): string =>
  [seed, ...steps.map((step) => step.join(":"))].join(" ");

/** A seed without steps stands for its generated trace. */
export function parseTrace(text: string): Trace {
  const [seed, ...words] = text.split(" ");
  if (words.length === 0) return generateTrace(Number(seed));
  const steps = words
    .map((word) => word.split(":"))
    .map(([name = "", own]) => [name, Number(own)] as const);
  return { seed: Number(seed), steps };
}

/** Removes ever smaller runs of steps, until removing any single step makes the failure disappear. */
export async function shrink(
  trace: Trace,
  fails: (trace: Trace) => Promise<boolean>,
): Promise<Trace> {
  let { steps } = trace;
  for (let size = Math.ceil(steps.length / 2); size >= 1;) {
    const before = steps.length;
    for (let end = steps.length; end > 0; end -= size) {
      const shorter = steps.filter((_, position) => position < end - size || position >= end);
      if (shorter.length > 0 && (await fails({ ...trace, steps: shorter }))) steps = shorter;
    }
    if (size > 1 || steps.length === before) size = Math.floor(size / 2);
  }
  return { ...trace, steps };
}
