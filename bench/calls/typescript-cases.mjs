// The public calls of the TypeScript SDK.
import { connect } from "taskmesh/client";
import {
  allCancelled,
  allPending,
  cancelledTask,
  DATA,
  FEW,
  fewCancelled,
  fewPending,
  finished,
  HANDLER_CALLS,
  HOUR_MS,
  newLimit,
  newQueue,
  newSchedule,
  pendingTask,
  startedWorker,
  stoppedTask,
  submitAll,
  taskWith,
  UNSERVED,
  YEARLY,
} from "./native-fixture.mjs";
import { given, newName, times } from "./serve.mjs";

/**
 * @typedef {import("./native-fixture.mjs").Fixture} Fixture
 * @typedef {import("./serve.mjs").Cases<Fixture>} Cases
 */

/** The calls without a case, and why. */
export const UNTIMED = { "client.handle": "it makes no request" };

/** @type {Cases} */
export const SIZED = {
  "client.submit": pendingTask,
  "client.submit, delayed": taskWith({ delayMs: HOUR_MS }),
  "client.submit, new idempotencyKey": (f) => taskWith({ idempotencyKey: newName() })(f),
  "client.submit, new uniqueKey": (f) => taskWith({ uniqueKey: newName() })(f),
  "client.submit, duplicate uniqueKey": taskWith({ uniqueKey: "known" }),
  "client.submit, debounced": taskWith({ debounce: { key: "known", delayMs: HOUR_MS } }),
  "client.submit, concurrencyKey": taskWith({ concurrencyKey: "known" }),
  "client.submit, uses": taskWith({ uses: { known: 1 } }),
  "client.submit, after": (f) => taskWith({ after: [f.id] })(f),
  "client.submitMany, 20 tasks": (f) =>
    submitAll(f.client, FEW, "succeed", { queue: f.queue, ...UNSERVED }),
  "client.submitMany, 20 tasks atomically": (f) =>
    f.client.submitMany(
      times(FEW, () => ({ ...YEARLY.task, queue: f.queue })),
      { atomic: true },
    ),
  "client.get": (f) => f.client.get(f.id),
  "client.find, uniqueKey": (f) => f.client.find({ uniqueKey: "known", queue: f.queue }),
  "client.find, text": (f) => f.client.find({ text: "needle", queue: f.queue }),
  "client.list, first page": (f) => first(f.client.list({ queue: f.queue })),
  "client.list, first page of dead tasks": (f) => first(f.client.list({ status: "dead" })),
  "client.wait, with its submission": finished("succeed"),
  "handle.result, finished": (f) => f.client.handle("workflow", f.workflowId).result(),
  "client.cancel": given(pendingTask, (id, f) => f.client.cancel(id)),
  "client.retry": given(cancelledTask, (id, f) => f.client.retry(id)),
  "client.resolve": given(stoppedTask, (id, f) => f.client.resolve(id, { done: true, value: 1 })),
  "client.edit": given(pendingTask, (id, f) => f.client.edit(id, { data: 1 })),
  "client.delete": given(cancelledTask, (id, f) => f.client.delete(id)),
  "client.sendEvent": given(pendingTask, (id, f) => f.client.sendEvent(id, "event")),
  "client.steps": (f) => f.client.steps(f.workflowId),
  "client.stepFailures": (f) => f.client.stepFailures(f.workflowId),
  "client.stream": (f) => first(f.client.stream(f.workflowId)),
  "client.watch": watchBriefly,
  "client.cancelMany, 20 tasks": given(fewPending, (filter, f) => f.client.cancelMany(filter)),
  "client.retryMany, 20 tasks": given(fewCancelled, (filter, f) => f.client.retryMany(filter)),
  "client.deleteMany, 20 tasks": given(fewCancelled, (filter, f) => f.client.deleteMany(filter)),
  "client.previewMany, 20 tasks": given(fewPending, (filter, f) =>
    f.client.previewMany("cancel", filter),
  ),
  "client.applyPreview, 20 tasks": given(newPreview, (preview, f) =>
    f.client.applyPreview(preview),
  ),

  "queues.list": (f) => first(f.client.queues.list()),
  "queues.get": (f) => f.client.queues.get(f.queue),
  "queues.limit": (f) => f.client.queues.limit(f.queue, { concurrency: 1_000 }),
  "queues.pause": (f) => f.client.queues.pause(f.queue),
  "queues.resume": given(
    (f) => f.client.queues.pause(f.queue),
    (_, f) => f.client.queues.resume(f.queue),
  ),
  "keys.list": (f) => first(f.client.keys.list()),
  "keys.get": (f) => f.client.keys.get("known"),
  "keys.limit": (f) => f.client.keys.limit("known", { concurrency: 10 }),
  "keys.pause": (f) => f.client.keys.pause("known"),
  "keys.resume": (f) => f.client.keys.resume("known"),
  "keys.remove, 20 tasks": given(fewPending, ({ concurrencyKey }, f) =>
    f.client.keys.remove(concurrencyKey),
  ),

  "client.cancelMany, every task": given(allPending, (filter, f) => f.client.cancelMany(filter)),
  "client.retryMany, every task": given(allCancelled, (filter, f) => f.client.retryMany(filter)),
  "client.deleteMany, every task": given(allCancelled, (filter, f) => f.client.deleteMany(filter)),
};

/** @type {Cases} */
export const UNSIZED = {
  "one submission": (f) => f.client.submit("succeed", DATA, { queue: "other" }),
  "client.close, with connect": async () => (await connect()).close(),
  "queues.remove": given(newQueue, (name, f) => f.client.queues.remove(name)),
  "limits.list": (f) => first(f.client.limits.list()),
  "limits.get": (f) => f.client.limits.get("known"),
  "limits.set": (f) => f.client.limits.set("known", { concurrency: 10 }),
  "limits.block": (f) => f.client.limits.block("known", 1),
  "limits.delete": given(newLimit, (name, f) => f.client.limits.delete(name)),
  "schedules.put": newSchedule,
  "schedules.sync": (f) => f.client.schedules.sync("owner", { [newName()]: YEARLY }),
  "schedules.run": (f) => f.client.schedules.run("known"),
  "schedules.get": (f) => f.client.schedules.get("known"),
  "schedules.list": (f) => first(f.client.schedules.list()),
  "schedules.pause": (f) => f.client.schedules.pause("known"),
  "schedules.resume": (f) => f.client.schedules.resume("known"),
  "schedules.delete": given(newSchedule, (name, f) => f.client.schedules.delete(name)),
  "worker.start": startedWorker,
  "worker.pause": given(startedWorker, (worker) => worker.pause()),
  "worker.stop": given(startedWorker, (worker) => worker.stop()),
  ...Object.fromEntries(
    Object.keys(HANDLER_CALLS).map((name) => [
      `ctx.${name}, with its task`,
      finished("call", name),
    ]),
  ),
};

/** @param {AsyncIterable<unknown>} items */
async function first(items) {
  for await (const item of items) return item;
  return undefined;
}

/** @param {Fixture} f */
async function watchBriefly({ client, queue }) {
  const watching = new AbortController();
  await client.watch({ queue }, watching).ready();
  watching.abort();
}

/** @param {Fixture} f */
async function newPreview(f) {
  return f.client.previewMany("cancel", await fewPending(f));
}
