// Bulk actions in tiny pages, with handlers running between the pages. Whatever the order of the pages,
// the outcome must be that of changing all matching tasks at once.
import fc from "fast-check";
import { expect } from "vitest";
import { command, pageSize, queueName, rarely } from "./command.js";
import { hasFailed, isFinished, type Task } from "./reference.js";
import type { World } from "./world.js";

type BulkAction = "cancel" | "retry" | "drop";
interface Page {
  readonly ids: readonly string[];
  readonly nextCursor: string | null;
}

async function inPages(
  world: World,
  action: BulkAction,
  matching: readonly Task[],
  next: (cursor?: string) => Promise<Page>,
  descendants = false,
): Promise<void> {
  const { model } = world;
  const left = new Set(matching);
  const blocked = matching.filter((task) => model.isBlocked(task));
  const due = matching.filter((task) => action !== "drop" || !model.isHeld(task));
  const wasRetryable = matching.filter((task) => model.isRetryable(task));
  let cursor: string | undefined;
  let pages = 0;
  do {
    expect((pages += 1), "pages").toBeLessThanOrEqual(2 * model.everTasks().length + 2);
    const page = await next(cursor);
    cursor = page.nextCursor ?? undefined;
    const tasks = page.ids.map(
      (id) => model.everTasks().find((one) => world.id(one) === id) as Task,
    );
    for (const task of tasks) expect(left.delete(task), `${task.n} matched, once`).toBe(true);
    if (action === "cancel") {
      if (descendants) model.cancelWithDescendants(tasks);
      else model.cancel(tasks);
    } else if (action === "retry") {
      expect(tasks.filter((task) => !model.isRetryable(task))).toEqual([]);
      model.retry(tasks);
      const later = wasRetryable.filter((one) => left.has(one) && one.spec.uniqueKey === undefined);
      const early = tasks.filter(
        (task) =>
          model.prerequisites(task).some((one) => later.includes(one)) && !model.isBlocked(task),
      );
      expect(
        early.map(({ n }) => n),
        "retried before what they wait for",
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
      "woken by their own cancellation",
    ).toEqual([]);
  } while (cursor !== undefined);
  const isMissed = (task: Task): boolean =>
    action === "cancel"
      ? !isFinished(task)
      : action === "drop"
        ? !model.isHeld(task)
        : task.spec.uniqueKey === undefined;
  expect(
    due.filter((task) => left.has(task) && isMissed(task)).map(({ n }) => n),
    "missed",
  ).toEqual([]);
}

export const BULK = [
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
      const { count } = await world.ok("changeTasks", { body: { ...body, dryRun: true } });
      expect(count, "the dry run").toBe(matching.length);
      const next = (cursor?: string) =>
        world.ok<Page>("changeTasks", { body: { ...body, limit, cursor } });
      await inPages(world, action, matching, next, body.descendants);
    },
  ),
  command(
    "deadLetters",
    3,
    { drops: fc.boolean(), queue: queueName, limit: pageSize },
    async (world, { drops, limit, ...input }) => {
      const queue = world.name(input.queue);
      const matching = world.model.tasks(
        ({ phase, spec }) => phase === "dead" && spec.queue === queue,
      );
      await inPages(world, drops ? "drop" : "retry", matching, async (cursor) => {
        const body = { queue, limit, cursor: cursor === "" ? undefined : cursor };
        const page = await world.ok(drops ? "dropDeadLetters" : "retryDeadLetters", { body });
        return {
          ids: page["ids"],
          nextCursor: page["more"] === true ? (page["nextCursor"] ?? "") : null,
        };
      });
    },
  ),
];
