// Generates random logs with fast-check. They use few tasks, so that commands encounter every state.
import * as fc from "fast-check";
import type { Finish } from "../../../../src/gen/mesh/v1/command.js";
import {
  AttemptOutcome,
  KeyScope,
  OnDependencyFailure,
  TaskStatus,
} from "../../../../src/gen/mesh/v1/task.js";
import type { CommittedEntry } from "../../../../src/queue/state/committed-entry.js";
import {
  assign,
  AT_MS,
  cancel,
  completed,
  dead,
  definition,
  drop,
  entry,
  failed,
  finish,
  operate,
  overdue,
  type CommandKind,
  promote,
  release,
  retry,
  settle,
  submit,
} from "../../../support/queue/redis/applied-log.js";

const TASK_IDS = Array.from({ length: 12 }, (_, i) => `t${i}`);
const id = fc.constantFrom(...TASK_IDS);
const ids = fc.uniqueArray(id, { minLength: 1, maxLength: 4 });
/** The time between entries. Occasional long steps let idempotency keys expire. */
const stepMs = fc.oneof(
  { weight: 20, arbitrary: fc.nat(20) },
  { weight: 1, arbitrary: fc.constant(13 * 3_600_000) },
);
const soonMs = fc.nat(60);

const task = fc.record({
  id,
  queue: fc.constantFrom("default", "mail"),
  priority: fc.nat(2),
  delayMs: fc.oneof(fc.constant(0), soonMs),
  idempotencyKey: fc.constantFrom("", "", "", "k1", "k2", "k3"),
  deadlineMs: fc.constantFrom(0, 0, 0, 20, 200),
  uniqueKey: fc.constantFrom("", "", "", "u1", "u2"),
  after: fc.oneof(
    { weight: 2, arbitrary: fc.constant<string[]>([]) },
    fc.uniqueArray(id, { maxLength: 3 }),
  ),
  onDependencyFailure: fc.constantFrom(OnDependencyFailure.CANCEL, OnDependencyFailure.RUN),
  data: fc.constantFrom('"small"', JSON.stringify("large".repeat(200))),
});

/**
 * Builds a command once its index and time are known. Its fence is usually that of the task's latest
 * assignment, and sometimes wrong.
 */
type Recipe = (
  atMs: number,
  fenceOf: (id: string) => number,
  recordAssigned: (ids: readonly string[]) => void,
) => CommandKind;

const fenceError = fc.oneof({ weight: 5, arbitrary: fc.constant(0) }, fc.constantFrom(-1, 1));

const submitRecipe = fc.array(task, { minLength: 1, maxLength: 5 }).map(
  (tasks): Recipe =>
    (atMs) =>
      submit(
        ...tasks.map(({ delayMs, ...rest }) =>
          definition(rest.id, {
            ...rest,
            after: rest.after.filter((other) => other !== rest.id),
            createdAtMs: atMs,
            runAtMs: atMs + delayMs,
          }),
        ),
      ),
);
const assignRecipe = fc
  .record({
    chosen: ids,
    attempt: fc.integer({ min: 1, max: 4 }),
    nodeId: fc.constantFrom("n1", "n2"),
  })
  .map(({ chosen: chosenIds, ...rest }): Recipe => (_atMs, _fenceOf, recordAssigned) => {
    recordAssigned(chosenIds);
    return assign(chosenIds, rest);
  });
const finishRecipe = fc
  .array(fc.record({ id, fenceError, end: fc.nat(3), soonMs }), { minLength: 1, maxLength: 4 })
  .map((items): Recipe => (atMs, fenceOf) => {
    const outcomes = items.map((item): Finish => {
      const fence = Math.max(0, fenceOf(item.id) + item.fenceError);
      if (item.end === 0) return dead(item.id, fence);
      if (item.end === 1)
        return completed(item.id, fence, JSON.stringify("r".repeat(item.soonMs * 30)));
      return failed(item.id, fence, atMs + item.soonMs, item.end === 2);
    });
    return finish(...outcomes);
  });
const releaseRecipe = fc
  .record({
    id,
    fenceError,
    reason: fc.constantFrom(AttemptOutcome.LOST, AttemptOutcome.LAPSED, AttemptOutcome.HANDED_BACK),
    waits: fc.boolean(),
    soonMs,
  })
  .map(
    (item): Recipe =>
      (atMs, fenceOf) =>
        release(item.id, Math.max(0, fenceOf(item.id) + item.fenceError), {
          reason: item.reason,
          runAtMs: item.waits ? atMs + item.soonMs : 0,
        }),
  );

const ruleRecipe = fc.record({
  status: fc.constantFrom(TaskStatus.COMPLETED, TaskStatus.DEAD, TaskStatus.CANCELLED),
  ageMs: fc.constantFrom(0, 30, 10_000_000),
  maxCount: fc.nat(4),
});
const expireRecipe = fc
  .record({
    rules: fc.array(ruleRecipe, { minLength: 1, maxLength: 3 }),
    limit: fc.nat(4),
    keyLimit: fc.nat(2),
  })
  .map(({ rules, limit, keyLimit }): Recipe => (atMs) => {
    const builtRules = rules.map(({ ageMs, ...rule }) => ({
      ...rule,
      endedBeforeMs: atMs - ageMs,
    }));
    return { $case: "expire", value: { limit, rules: builtRules, keyLimit } };
  });

/** Uses few operation ids, so that duplicates occur both before and after expiry. */
const operateRecipe = fc
  .record({
    operationId: fc.constantFrom("o1", "o2", "o3"),
    lifetimeMs: fc.constantFrom(0, 5, 60, 50_000_000),
    chosen: fc.oneof(
      id.map((one) => [one]),
      ids,
    ),
    what: fc.nat(3),
  })
  .map(({ operationId, lifetimeMs, chosen: chosenIds, what: commandIndex }): Recipe => (atMs) => {
    const onlyDead: CommandKind = { $case: "retry", value: { taskIds: chosenIds, onlyDead: true } };
    const kinds = [cancel(...chosenIds), retry(...chosenIds), onlyDead, drop(...chosenIds)];
    return operate(operationId, atMs + lifetimeMs, kinds[commandIndex] ?? cancel(...chosenIds));
  });

const recipe = fc.oneof(
  { weight: 4, arbitrary: operateRecipe },
  { weight: 1, arbitrary: expireRecipe },
  {
    weight: 2,
    arbitrary: ids.map(
      (chosenIds): Recipe =>
        () =>
          overdue(...chosenIds),
    ),
  },
  {
    weight: 3,
    arbitrary: fc.integer({ min: 1, max: 5 }).map(
      (limit): Recipe =>
        () =>
          settle(limit),
    ),
  },
  {
    weight: 1,
    arbitrary: ids.map(
      (chosenIds): Recipe =>
        () =>
          drop(...chosenIds),
    ),
  },
  { weight: 4, arbitrary: submitRecipe },
  { weight: 5, arbitrary: assignRecipe },
  { weight: 4, arbitrary: finishRecipe },
  { weight: 2, arbitrary: releaseRecipe },
  {
    weight: 1,
    arbitrary: ids.map(
      (chosenIds): Recipe =>
        () =>
          cancel(...chosenIds),
    ),
  },
  {
    weight: 2,
    arbitrary: ids.map(
      (chosenIds): Recipe =>
        () =>
          retry(...chosenIds),
    ),
  },
  {
    weight: 2,
    arbitrary: fc.integer({ min: 1, max: 5 }).map(
      (limit): Recipe =>
        () =>
          promote(limit),
    ),
  },
);

const maybe = <T>(value: fc.Arbitrary<T>) => fc.option(value, { nil: undefined, freq: 2 });
const dataValue = fc.constantFrom(
  "1",
  "2",
  JSON.stringify("a".repeat(900)),
  JSON.stringify("b".repeat(900)),
);

const keyedSubmitRecipe = fc
  .record({
    task,
    data: dataValue,
    debounce: maybe(
      fc.record({ key: fc.constantFrom("d1", "d2"), delayMs: soonMs, maxDelayMs: maybe(soonMs) }),
    ),
    retention: maybe(fc.record({ completedMs: maybe(soonMs), deadMs: maybe(soonMs) })),
    keyScope: maybe(fc.constantFrom(KeyScope.QUEUE, KeyScope.TYPE)),
    countedByQueue: maybe(fc.constant(true)),
  })
  .map(({ task: { delayMs, ...base }, ...overrides }): Recipe => (atMs) => {
    const times = { createdAtMs: atMs, runAtMs: atMs + (overrides.debounce?.delayMs ?? delayMs) };
    const independent = {
      after: [],
      uniqueKey: overrides.debounce ? "" : base.uniqueKey,
      queueRetention: {},
    };
    return submit(definition(base.id, { ...base, ...overrides, ...times, ...independent }));
  });

const editRecipe = fc
  .record({
    id,
    data: maybe(dataValue),
    priority: maybe(fc.nat(2)),
    delayMs: maybe(soonMs),
    key: fc.nat(),
    deletes: fc.nat(3),
  })
  .map(({ id: taskId, delayMs, key, deletes: deleteRoll, ...values }): Recipe => (atMs) => {
    const runAtMs = delayMs === undefined ? undefined : atMs + delayMs - 20;
    const taskIds = [taskId];
    return operate(
      `edit${key}`,
      atMs + 50,
      deleteRoll === 0
        ? { $case: "drop", value: { taskIds, anyFinished: true } }
        : { $case: "edit", value: { taskIds, ...values, runAtMs, dataOwner: "" } },
    );
  });

const overrideRecipe = fc
  .tuple(ruleRecipe, fc.constantFrom({ ownAge: true }, { queue: "mail" }))
  .map(([{ ageMs, ...rule }, ruleOverrides]): Recipe => (atMs) => ({
    $case: "expire",
    value: { limit: 3, rules: [{ ...rule, ...ruleOverrides, endedBeforeMs: atMs - ageMs }] },
  }));

/** Logs of the commands that model.ts describes. */
export const modelledLog = logOf(recipe);

/** Logs that also debounce, edit and delete tasks, and override their retention. */
export const randomLog = logOf(
  fc.oneof(
    { weight: 12, arbitrary: recipe },
    { weight: 4, arbitrary: keyedSubmitRecipe },
    { weight: 3, arbitrary: editRecipe },
    { weight: 1, arbitrary: overrideRecipe },
  ),
  4,
);

/** Generates whole logs from index 1. Some entries have no commands. Those from `upgradeIndex` on have version 5. */
function logOf(
  command: fc.Arbitrary<Recipe>,
  upgradeIndex = Infinity,
): fc.Arbitrary<readonly CommittedEntry[]> {
  return fc
    .array(fc.record({ stepMs, recipes: fc.array(command, { maxLength: 3 }) }), {
      minLength: 5,
      maxLength: 60,
    })
    .map((steps) => {
      const fences = new Map<string, number>();
      let atMs = AT_MS;
      return steps.map((step, i) => {
        const index = i + 1;
        atMs += step.stepMs;
        const kinds = step.recipes.map((make) =>
          make(
            atMs,
            (taskId) => fences.get(taskId) ?? 1,
            (chosenIds) => chosenIds.forEach((taskId) => fences.set(taskId, index)),
          ),
        );
        return kinds.length === 0
          ? { index, term: 1, batch: undefined }
          : entry(index, kinds, atMs, index >= upgradeIndex ? 5 : undefined);
      });
    });
}

/** Splits a log into pieces, cycling through the lengths in `lengths`. */
export function splitLog(
  log: readonly CommittedEntry[],
  lengths: readonly number[],
): CommittedEntry[][] {
  const pieces: CommittedEntry[][] = [];
  let start = 0;
  for (let i = 0; start < log.length; i++) {
    const length = lengths[i % Math.max(1, lengths.length)] ?? 1;
    pieces.push(log.slice(start, start + length));
    start += length;
  }
  return pieces;
}
