// A task in every state, with a queue and a schedule.
import { expect } from "vitest";
import { waitFor } from "../../support/wait-for.js";
import type { MixedMesh } from "./mixed-mesh.js";
import type { Release } from "./releases.js";

const SECRET = "Zoë 注文 🧾 ".repeat(10);
const HOUR_MS = 3_600_000;
const DAY_MS = 86_400_000;

export interface StoredTasks {
  readonly name: string;
  /** The tasks whose state only a call changes. */
  readonly ids: Readonly<
    Record<"completed" | "dead" | "cancelled" | "delayed" | "pending" | "dependent", string>
  >;
  readonly keyedId: string;
  readonly running: { readonly id: string; readonly fence: number };
}

const keyedTask = (name: string) => ({
  type: "process",
  data: 1,
  delayMs: DAY_MS,
  idempotencyKey: name,
});

/** Also pauses the queue "paused". */
export async function writeTasks(
  { http }: MixedMesh,
  { formatVersion }: Release,
  name: string,
): Promise<StoredTasks> {
  await http.expectOk("PUT", "/queues/paused", { concurrency: 3, weight: 2 });
  await http.expectOk("POST", "/queues/paused/pause");
  await http.expectOk("PUT", `/schedules/${name}`, {
    cron: "30 5 29 2 *",
    timezone: "Europe/Berlin",
    task: { type: "process", data: SECRET, maxAttempts: 4 },
  });
  const submit = async (task: Record<string, unknown>) => (await http.submit(task)).id;
  const task = {
    type: "process",
    data: SECRET,
    ...(formatVersion > 1 && { metadata: { a: "b" } }),
  };
  const completed = await submit(task);
  const dead = await submit({ type: "fail", data: { times: 9 }, maxAttempts: 1 });
  const cancelled = await submit({ ...task, delayMs: DAY_MS });
  await http.expectOk("DELETE", `/tasks/${cancelled}`);
  const delayed = await submit({ ...task, delayMs: DAY_MS, priority: 8 });
  const pending = await submit({ ...task, queue: "paused" });
  const dependent = await submit({ ...task, after: [pending] });
  const keyedId = await submit(keyedTask(name));
  const id = await submit({
    type: "sleep",
    data: { ms: HOUR_MS },
    timeoutMs: 2 * HOUR_MS,
    maxAttempts: 9,
  });
  for (const one of [completed, dead, cancelled]) await http.waitUntilFinished(one);
  const fence = await waitFor("the task runs", async () => (await http.task(id)).fence ?? false);
  const ids = { completed, dead, cancelled, delayed, pending, dependent };
  return { name, ids, keyedId, running: { id, fence } };
}

/** The paths whose responses must survive the upgrade. */
export const routesOfTasks = ({ name, ids }: StoredTasks): string[] => [
  ...["/queues/paused", `/schedules/${name}`],
  ...Object.values(ids).map((id) => `/tasks/${id}`),
];

/** Requires that the paused queue was resumed. */
export async function expectTasksToContinue(
  { http }: MixedMesh,
  { name, ids, keyedId, running }: StoredTasks,
): Promise<void> {
  expect((await http.submit(keyedTask(name))).id).toBe(keyedId);
  for (const id of [ids.pending, ids.dependent])
    expect((await http.waitUntilFinished(id)).result).toEqual({ output: `Processed: ${SECRET}` });
  await expect.poll(async () => (await http.task(running.id)).fence).toBeGreaterThan(running.fence);
}
