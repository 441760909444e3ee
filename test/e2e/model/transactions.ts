// Conditional transactions over tasks and variables.
import { randomUUID } from "node:crypto";
import fc from "fast-check";
import { ulid } from "ulid";
import { expect } from "vitest";
import { BackoffType, TaskState } from "../../../src/gen/mesh/v1/task.js";
import type { Change, Condition } from "../../../src/gen/mesh/v1/transaction.js";
import { callMesh } from "../../support/mesh-calls.js";
import { changes, conditions, queries, transaction } from "../../support/transactions.js";
import { waitFor } from "../../support/wait-for.js";
import { command, draft, pick, rarely, specOf, taskChoice } from "./command.js";
import { isFinished, type Task } from "./reference.js";
import { dataOf, HOUR_MS, type World } from "./world.js";

const STATES = {
  scheduled: TaskState.DELAYED,
  pending: TaskState.PENDING,
  running: TaskState.RUNNING,
  completed: TaskState.COMPLETED,
  dead: TaskState.DEAD,
  cancelled: TaskState.CANCELLED,
};
const INDEPENDENT = {
  after: [],
  uniqueKey: undefined,
  idempotencyKey: undefined,
  unserved: undefined,
};

const key = fc.constantFrom("a", "b");
const test = fc.record({
  at: rarely(2, 0, 1, 2, 3),
  key,
  isMet: fc.constantFrom(true, true, false),
});
const step = fc.record({
  kind: fc.constantFrom("submit", "submit", "edit", "cancel", "delete", "set", "unset"),
  ...{ at: taskChoice, draft, key, priority: rarely(2, 0, 8) },
});
type Generated<A> = A extends fc.Arbitrary<infer T> ? T : never;

const refOf = (world: World, task: Task) => ({ id: world.id(task), queue: task.spec.queue });

function conditionOf(world: World, { at, key: name, isMet }: Generated<typeof test>): Condition {
  const { model } = world;
  const task = at === undefined ? undefined : pick(model.tasksIncludingRemoved(), at);
  if (task === undefined)
    return { ...conditions.variable(name), negated: model.variables.has(name) !== isMet };
  const ref = { ...refOf(world, task), states: [STATES[model.status(task)]] };
  return { ...conditions.task(ref), negated: task.isRemoved === isMet };
}

/** Returns a change and its effect on the model. The task that it changes is removed from `unchanged`. */
function changeOf(
  world: World,
  unchanged: Task[],
  { kind, at, key: name, priority, ...input }: Generated<typeof step>,
): [Change, () => unknown] {
  const { model } = world;
  const n = world.nextNumber();
  if (kind === "submit") {
    const spec = specOf(world, { ...input.draft, ...INDEPENDENT });
    const id = ulid();
    const delayMs = spec.hasLongBackoff ? HOUR_MS : 0;
    const change = changes.submit({
      ...{ id, type: "scripted", data: JSON.stringify(dataOf(n)), metadata: { n: String(n) } },
      ...{ queue: spec.queue, priority: spec.priority, maxAttempts: spec.maxAttempts },
      ...{ concurrencyKey: spec.key, delayMs: spec.isDelayed ? HOUR_MS : undefined },
      backoff: { type: BackoffType.FIXED, delayMs, maxMs: HOUR_MS, jitter: 0 },
      timeoutMs: spec.autopilot === "timeout" ? 100 : HOUR_MS,
    });
    return [change, () => [world.ids.set(n, id), model.submit(n, spec)]];
  }
  const task = pick(unchanged, at);
  if (kind === "unset") return [changes.set(name), () => model.variables.delete(name)];
  if (kind === "set" || task === undefined)
    return [changes.set(name, String(n)), () => model.variables.set(name, String(n))];
  unchanged.splice(unchanged.indexOf(task), 1);
  const ref = refOf(world, task);
  if (kind === "edit") {
    const edited = { version: n, spec: { ...task.spec, priority: priority ?? task.spec.priority } };
    const change = changes.edit(ref, { data: JSON.stringify(dataOf(task.n, n)), priority });
    return [change, () => task.phase === "running" || Object.assign(task, edited)];
  }
  const cancel = (): void => model.cancel(task.phase === "running" ? [] : [task]);
  if (kind === "cancel") return [changes.cancel(ref), cancel];
  return [
    changes.delete(ref),
    () => {
      cancel();
      task.isRemoved = isFinished(task);
    },
  ];
}

export const TRANSACTIONS = [
  command(
    "transact",
    10,
    { tests: fc.array(test, { maxLength: 2 }), steps: fc.array(step, { maxLength: 4 }) },
    async (world, { tests, steps }) => {
      const { model, mesh } = world;
      const queue = world.name("plain");
      // Relatives react in later log entries, which a model without a log cannot order among these changes.
      const all = model.tasks();
      const unchanged = all.filter(
        ({ n, spec, parent, children }) =>
          (parent ?? spec.debounceKey ?? spec.isBrief ?? spec.after[0] ?? children[0]) ===
            undefined && !all.some((one) => [...one.spec.after, ...one.children].includes(n)),
      );
      const planned = steps.map((one) => changeOf(world, unchanged, one));
      const list = planned.map(([change]) => change);
      const fields = { conditions: tests.map((one) => conditionOf(world, one)) };
      const request = {
        ...{ session: randomUUID(), sequence: 1, settledThrough: 0 },
        transactions: [transaction(queue, list, fields)],
      };
      const send = () => waitFor("the call succeeds", () => callMesh(mesh, "transact", request));

      const applied = tests.every(({ isMet }) => isMet);
      const { results } = await send();
      expect(results).toMatchObject([{ applied, rejected: undefined }]);
      expect((await send()).results, "a resend").toEqual(results);
      if (applied) for (const [, applyToModel] of planned) applyToModel();

      const query = { name: queue, queries: [queries.variables()], variablePrefix: "" };
      const read = await waitFor("the query succeeds", () => callMesh(mesh, "queryQueue", query));
      const variables = read.results[0]?.variables.map((one) => [one.key, one.value] as const);
      expect(new Map(variables)).toEqual(model.variables);
    },
  ),
];
