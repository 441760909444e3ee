// Checks that the mesh makes progress between faults, and finishes all work after the last one.
import type { Task } from "./model/tasks.js";
import { check, checkEqual } from "./violation.js";
import { cancel, sendEvent } from "./workload/tasks.js";
import type { World } from "./world.js";

const SAMPLE_MS = 100;
/** Longer than the leader's polls, and the backoff of a few consecutive restores. */
const MAX_DELAY_MS = 4_000;
/** The leader must find a lost key in this time, even if nothing reads it. */
const DETECTION_MS = 2_500;
const MAX_FINISH_MS = 60_000;

/** What the leader owes a task right now. */
function dutyTo(task: Task, { model, workers }: World): string | undefined {
  const nowMs = Date.now();
  if (task.isDoomed) return "cancelled with its parent";
  if (task.isOrphaned && task.parent?.isFinished === false) return "continued with its parent";
  if (task.isFinished) {
    const isAwaited =
      task.isAwaited && model.tasks.where(({ waitsFor }) => waitsFor.includes(task)).length > 0;
    return isAwaited ? "settled" : undefined;
  }
  if (task.deadlineAtMs <= nowMs) return "marked overdue";
  const canStart =
    task.isDue(nowMs) &&
    workers.some((worker) => worker.hasSlotFor(task)) &&
    model.queues.obstacle(task, nowMs, "possible") === undefined;
  return canStart ? "assigned to a free slot" : undefined;
}

export function watchProgress(world: World): void {
  const { time, model, mesh } = world;
  const sinceMs = new Map<Task, number>();
  const sample = (): void => {
    if (mesh.leader?.redisState.kind !== "in-sync") world.disturb(0);
    for (const task of model.tasks.byId.values()) {
      const duty = dutyTo(task, world);
      if (duty === undefined || !sinceMs.has(task)) sinceMs.set(task, time.elapsedMs);
      const delayMs = time.elapsedMs - Math.max(sinceMs.get(task) ?? 0, world.disturbedUntilMs);
      check(delayMs <= MAX_DELAY_MS, "liveness", `${task.id} is not ${duty}`);
    }
  };
  time.after(SAMPLE_MS, sample, SAMPLE_MS);
}

/** Ends the waits that only a client can end. */
function unblock(world: World, task: Task): void {
  const { tasks } = world.model;
  const [event] = task.suspension?.events ?? [];
  if (event !== undefined && task.suspension?.children !== true && task.runAtMs === Infinity) {
    // Only an event with a new ID is sure to reach a later wait of its name.
    const [name = "", eventId] = event.split(/(?=#)/);
    world.track("unblock", sendEvent(world, task, name, "1", eventId));
  }
  const isParkedForever =
    task.park !== undefined &&
    tasks.where((one) => one.link?.parent === task && !one.isFinished).length === 0;
  const lacksWorker = !world.workers.some((worker) => worker.hasLabelsFor(task));
  if (
    isParkedForever ||
    lacksWorker ||
    task.waitsFor.some((one) => one.hasFailed && !one.isAwaited)
  )
    world.track("unblock", cancel(world, task));
}

export async function finishAllWork(world: World): Promise<void> {
  const { time, model, mesh } = world;
  world.armed.length = 0;
  world.isFinishing = true;
  for (let waitedMs = 0; ; waitedMs += SAMPLE_MS) {
    await time.advance(SAMPLE_MS);
    const tasks = model.tasks.where((task) => !task.isFinished);
    if (world.unfinished.size === 0) for (const task of tasks) unblock(world, task);
    const deadHeads = model.tasks.where((task) => model.tasks.blocksOthers(task));
    if (world.unfinished.size === 0)
      for (const task of deadHeads) world.track("unblock", cancel(world, task));
    const remaining = [
      ...[...world.unfinished].map(({ name }) => name),
      ...tasks.map(({ id, status }) => `${id} (${status})`),
    ];
    const isHealthy =
      time.elapsedMs > world.disturbedUntilMs + (world.hasLostKey ? DETECTION_MS : 0) &&
      mesh.appliedWatch.appliedIndex === mesh.log.length;
    if (remaining.length === 0 && isHealthy && !mesh.hasProposals) break;
    check(
      waitedMs < MAX_FINISH_MS,
      "liveness",
      `these never finish: ${remaining.join(", ") || "the writes to Redis"}`,
    );
  }
  checkEqual(mesh.machine.table.size, 0, "slots", "the number of assignments");
  for (const { id, running } of mesh.handlers.leader.workers.all())
    checkEqual(running, 0, "slots", `the load of ${id}`);
}
