// Bulk actions in tiny pages, with handlers running between the pages. Whatever the order of the pages,
// the outcome must be that of changing all matching tasks at once.
import fc from "fast-check";
import { expect } from "vitest";
import {
  taskChoice,
  command,
  type Draft,
  draft,
  pageSize,
  pick,
  queueName,
  rarely,
  specOf,
} from "./command.js";
import {
  type Action,
  hasExclusiveKey,
  hasFailed,
  isFinished,
  type Spec,
  type Task,
} from "./reference.js";
import type { World } from "./world.js";

type BulkAction = "cancel" | "retry" | "drop";
interface Page {
  readonly ids: readonly string[];
  readonly nextCursor: string | null;
}

/** Whether `task` would wait for `other`, directly or not. Tasks that wait for each other have no order. */
function waitsFor({ model }: World, task: Task, other: Task): boolean {
  const reached = new Set([task]);
  for (const one of reached) for (const next of model.prerequisites(one)) reached.add(next);
  return reached.has(other);
}

/** In a wait cycle, cancelling any task wakes another. */
function isDeadlocked({ model }: World, task: Task): boolean {
  const awaited = (one: Task): Task[] =>
    model
      .prerequisites(one)
      .filter(
        (other) => !isFinished(other) && (one.isSuspended || !one.children.includes(other.n)),
      );
  const reached = new Set(awaited(task));
  for (const one of reached) for (const next of awaited(one)) reached.add(next);
  return reached.has(task);
}

/**
 * If a task's parent was cancelled with its descendants, the task counts as cancelled with that parent,
 * whichever page it is on.
 */
function cancelWithDescendants({ model }: World, tasks: readonly Task[]): void {
  for (const task of tasks) {
    const parentClosed = task.parent === undefined ? undefined : model.task(task.parent).closed;
    task.closed ??= { by: parentClosed?.by ?? task.n, isCascaded: parentClosed !== undefined };
  }
  for (const task of tasks) {
    for (const descendant of model.descendants(task).filter(({ phase }) => phase !== "completed")) {
      descendant.closed ??= { by: task.closed?.by ?? task.n, isCascaded: !isFinished(descendant) };
    }
  }
  model.cancel([...new Set(tasks.flatMap((task) => [task, ...model.descendants(task)]))]);
}

async function runInPages(
  world: World,
  action: BulkAction,
  matching: readonly Task[],
  next: (cursor?: string) => Promise<Page>,
  descendants = false,
): Promise<void> {
  const { model } = world;
  const remaining = new Set(matching);
  const blocked = matching.filter(
    (task) => task.phase === "waiting" && model.isBlocked(task) && !isDeadlocked(world, task),
  );
  const required = matching.filter((task) => action !== "drop" || !model.isHeld(task));
  const wasRetryable = matching.filter((task) => model.isRetryable(task));
  let cursor: string | undefined;
  let pages = 0;
  do {
    expect((pages += 1), "pages").toBeLessThanOrEqual(2 * model.tasksIncludingRemoved().length + 2);
    const page = await next(cursor);
    cursor = page.nextCursor ?? undefined;
    const tasks = page.ids.map(
      (id) => model.tasksIncludingRemoved().find((one) => world.id(one) === id) as Task,
    );
    for (const task of tasks) expect(remaining.delete(task), `${task.n} matched, once`).toBe(true);
    if (action === "cancel") {
      if (descendants) cancelWithDescendants(world, tasks);
      else model.cancel(tasks);
    } else if (action === "retry") {
      expect(tasks.filter((task) => !model.isRetryable(task))).toEqual([]);
      model.retry(tasks);
      const notYetRetried = wasRetryable.filter(
        (one) => remaining.has(one) && !hasExclusiveKey(one),
      );
      const retriedEarly = tasks.filter(
        (task) =>
          !model.isBlocked(task) &&
          model
            .prerequisites(task)
            .some((one) => notYetRetried.includes(one) && !waitsFor(world, one, task)),
      );
      expect(
        retriedEarly.map(({ n }) => n),
        "tasks retried before their prerequisites",
      ).toEqual([]);
    } else {
      expect(tasks.filter((task) => model.isHeld(task))).toEqual([]);
      for (const task of tasks) task.isRemoved = true;
    }
    await world.settle();
    if (action !== "cancel") continue;
    const woken = blocked.filter(
      (task) => task.phase !== "cancelled" && (task.phase !== "waiting" || !model.isBlocked(task)),
    );
    expect(
      woken.map(({ n }) => n),
      "tasks woken by the bulk cancellation that includes them",
    ).toEqual([]);
  } while (cursor !== undefined);
  const isMissed = (task: Task): boolean =>
    action === "cancel"
      ? !isFinished(task)
      : action === "drop"
        ? !model.isHeld(task)
        : !hasExclusiveKey(task);
  expect(
    required.filter((task) => remaining.has(task) && isMissed(task)).map(({ n }) => n),
    "missed",
  ).toEqual([]);
}

/** Submits a task that runs, unless its key is taken, and whose children are the next level. */
async function growFamily(
  world: World,
  taskDraft: Draft,
  widths: readonly number[],
): Promise<void> {
  const { model } = world;
  const spec = { ...plainSpec(world, taskDraft), autopilot: undefined };
  let parent: Task | undefined = await submit(world, spec);
  for (const width of widths) {
    if (parent?.phase !== "running") return;
    const children = Array.from({ length: width }, () => world.nextNumber());
    const actions = children.map((n): Action => ({ kind: "child", n, spec }));
    for (const action of [...actions, { kind: "children" } as const]) {
      if (action.kind === "children") parent.autopilot = "complete";
      parent.actions.push(action);
      world.worker.instruct(parent, world);
      await world.settle();
    }
    parent = children.map((n) => model.task(n)).find(({ phase }) => phase === "running");
  }
}

/** Each task depends on the one before it, the first on any task. */
async function growChain(world: World, at: number, drafts: readonly Draft[]): Promise<void> {
  let previous = pick(world.model.tasks(), at);
  for (const taskDraft of drafts) {
    const after = previous === undefined ? [] : [previous.n];
    previous = await submit(world, { ...plainSpec(world, taskDraft), after });
  }
}

function plainSpec(world: World, taskDraft: Draft): Spec {
  const noKeys = { uniqueKey: undefined, idempotencyKey: undefined, unserved: undefined };
  return specOf(world, { ...taskDraft, ...noKeys, after: [], delayed: undefined });
}

async function submit(world: World, spec: Spec): Promise<Task> {
  const n = world.nextNumber();
  const { id } = await world.expectOk("submitTask", { body: world.submission(n, spec) });
  world.ids.set(n, id);
  world.model.submit(n, spec);
  await world.settle();
  return world.model.task(n);
}

const drafts = fc.array(draft, { minLength: 2, maxLength: 4 });

export const BULK = [
  command(
    "deepFamily",
    2,
    { draft, widths: fc.array(fc.integer({ min: 1, max: 2 }), { minLength: 2, maxLength: 3 }) },
    (world, input) => growFamily(world, input.draft, input.widths),
  ),
  command("chain", 2, { at: taskChoice, drafts }, (world, input) =>
    growChain(world, input.at, input.drafts),
  ),
  command("orderedKey", 2, { drafts }, async (world, input) => {
    for (const taskDraft of input.drafts) {
      await submit(world, plainSpec(world, { ...taskDraft, queue: "ordered", key: "k" }));
    }
  }),
  command(
    "bulk",
    7,
    {
      action: fc.constantFrom<BulkAction>("cancel", "cancel", "retry", "retry", "drop"),
      queue: rarely(2, "plain", "ordered"),
      key: rarely(5, "k"),
      limit: pageSize,
      byIds: rarely(4, true),
      withCancelled: fc.boolean(),
      descendants: rarely(3, true),
    },
    async (world, { action, queue, key, limit, byIds, withCancelled, descendants }) => {
      const hasCancelled = action === "retry" && withCancelled;
      const isEligible = (task: Task): boolean =>
        action === "cancel"
          ? !isFinished(task)
          : hasCancelled
            ? hasFailed(task)
            : task.phase === "dead";
      const matching = world.model.tasks(
        (task) =>
          isEligible(task) &&
          (queue === undefined || task.spec.queue === world.name(queue)) &&
          (key === undefined || task.spec.key === key),
      );
      const filter = {
        queue: queue === undefined ? world.queueFilter : world.name(queue),
        concurrencyKey: key,
        status: hasCancelled ? "dead,cancelled" : undefined,
      };
      const ids = byIds && matching.length > 0 ? matching.map((task) => world.id(task)) : undefined;
      const body = {
        action,
        filter,
        ids,
        descendants: action === "cancel" ? descendants : undefined,
      };
      const { count } = await world.expectOk("changeTasks", { body: { ...body, dryRun: true } });
      expect(count, "the dry run's count").toBe(matching.length);
      const next = (cursor?: string) =>
        world.expectOk<Page>("changeTasks", { body: { ...body, limit, cursor } });
      await runInPages(world, action, matching, next, body.descendants);
    },
  ),
  command(
    "bulkRetryDependents",
    2,
    { choices: fc.array(taskChoice, { minLength: 1, maxLength: 3 }) },
    async (world, { choices }) => {
      const { model } = world;
      const retryable = model.tasks((task) => model.isRetryable(task));
      const roots = [...new Set(choices.flatMap((at) => pick(retryable, at) ?? []))];
      const relatives = roots.flatMap((root) => model.cancelledWith(root));
      const keys = [...new Set([...roots, ...relatives])].flatMap(
        ({ spec }) => spec.uniqueKey ?? [],
      );
      // It is unspecified which of two relatives gets their unique key.
      if (roots.length === 0 || new Set(keys).size < keys.length) return;
      const body = { action: "retry", ids: roots.map((task) => world.id(task)), dependents: true };
      const { count } = await world.expectOk("changeTasks", { body });
      expect(count).toBe(roots.filter((task) => !relatives.includes(task)).length);
      model.retry(roots, relatives);
    },
  ),
  command(
    "deadLetters",
    3,
    { drops: fc.boolean(), queue: queueName, limit: pageSize },
    async (world, { drops: isDrop, limit, ...input }) => {
      const queue = world.name(input.queue);
      const matching = world.model.tasks(
        ({ phase, spec }) => phase === "dead" && spec.queue === queue,
      );
      await runInPages(world, isDrop ? "drop" : "retry", matching, async (cursor) => {
        const body = { queue, limit, cursor };
        const name = isDrop ? "dropDeadLetters" : "retryDeadLetters";
        const page = await world.expectOk<Page & { more: boolean }>(name, { body });
        expect(page.more).toBe(page.nextCursor !== null);
        return page;
      });
    },
  ),
];
