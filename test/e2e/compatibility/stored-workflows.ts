// The data that format 3 introduced: steps, suspended tasks and ordered keys.
import { setTimeout as sleep } from "node:timers/promises";
import { expect } from "vitest";
import type { TaskView } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import { type MixedMesh, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";

export const WORKFLOWS_PROGRAM = "workflows.mjs";
const PROVISIONAL_MS = 66_000;
const DAY_MS = 86_400_000;
/** Outlasts the release's shutdown, but expires before this build opens the data. */
const SHORT_SLEEP_MS = 5_000;

/** The IDs of suspended tasks that a release wrote, and that this build must continue. */
export interface StoredWorkflows {
  readonly sleeper: string;
  readonly approval: string;
  readonly parent: string;
  /** The tasks with an ordered key. The first waits for an event and blocks the others. */
  readonly ordered: readonly string[];
}

/** Requires the release's worker, and a paused queue named "paused". */
export async function writeWorkflows(
  mesh: MixedMesh,
  concurrencyKey: string,
): Promise<StoredWorkflows> {
  const { http } = mesh;
  await http.expectOk("PUT", "/queues/ordered", { perKey: { ordered: true } });
  const sleeper = await submitAndAwaitSuspension(mesh, { type: "sleeper", data: DAY_MS });
  const approval = await submitAndAwaitSuspension(mesh, { type: "approval" });
  const parent = await submitAndAwaitSuspension(mesh, { type: "parent" });
  const keyed = { queue: "ordered", concurrencyKey };
  const ordered = [await submitAndAwaitSuspension(mesh, { type: "approval", ...keyed })];
  // Without the key's order, the higher priority would run first.
  for (const priority of [1, 9]) {
    ordered.push((await http.submit({ type: "process", data: 1, priority, ...keyed })).id);
  }
  return { sleeper, approval, parent, ordered };
}

/** The paths whose responses must survive the upgrade. */
export function routesOfWorkflows({
  sleeper,
  approval,
  parent,
  ordered,
}: StoredWorkflows): string[] {
  const ids = [sleeper, approval, parent, ...ordered];
  return ["/queues/ordered", ...ids.flatMap((id) => [`/tasks/${id}`, `/tasks/${id}/steps`])];
}

/** Requires this build's worker, and that the paused queue was resumed. */
export async function expectWorkflowsToContinue(
  { http }: MixedMesh,
  stored: StoredWorkflows,
): Promise<void> {
  const [first = "", ...waiting] = stored.ordered;
  expect((await http.waitUntilFinished(stored.parent)).result).toEqual({ total: 1, completed: 1 });
  for (const id of waiting) expect((await http.task(id)).status).toBe("pending");
  for (const id of [stored.approval, first]) {
    await http.expectOk("POST", `/tasks/${id}/events/approved`, { id });
    const { result } = await http.waitUntilFinished(id);
    expect(result).toEqual({ before: "released", event: { id }, after: "current" });
  }
  const finished = await Promise.all(stored.ordered.map((id) => http.waitUntilFinished(id)));
  expect(finished.map(({ status }) => status)).toEqual(stored.ordered.map(() => "completed"));
  const times = finished
    .flatMap(({ startedAt, finishedAt }) => [startedAt, finishedAt])
    .map(String);
  expect(times).toEqual(times.toSorted());
  expect((await http.task(stored.sleeper)).status).toBe("scheduled");
}

/** @param program a worker of this directory, which also names its process */
export async function startWorker(
  mesh: MixedMesh,
  build: string,
  name: string,
  program = WORKFLOWS_PROGRAM,
): Promise<void> {
  const worker = mesh.startProgram(program, build, program, [name]);
  await Promise.race([
    waitFor("the worker has started", () => worker.stdout.includes("started"), WAIT_TIMEOUT_MS),
    worker.end.then(({ stderr }) => expect.fail(stderr)),
  ]);
}

/**
 * Up to release 0.6, a task is woken if its worker exits soon after suspending it, which would change the recorded
 * responses. No call reports the end of that period.
 */
export function waitUntilSuspensionsAreFinal(): Promise<void> {
  return sleep(PROVISIONAL_MS);
}

/** Submits a short sleep and stops the release's worker, so that only this build can finish it. */
export async function startShortSleep(mesh: MixedMesh): Promise<string> {
  const id = await submitAndAwaitSuspension(mesh, { type: "sleeper", data: SHORT_SLEEP_MS });
  await mesh.stop(WORKFLOWS_PROGRAM);
  return id;
}

export function expectShortSleepFinished({ result, createdAt, finishedAt }: TaskView): void {
  expect(result).toEqual({ before: "released", after: "current" });
  expect(Date.parse(String(finishedAt)) - Date.parse(createdAt)).toBeGreaterThanOrEqual(
    SHORT_SLEEP_MS,
  );
}

export async function submitAndAwaitSuspension(
  { http }: MixedMesh,
  task: Record<string, unknown>,
): Promise<string> {
  const { id } = await http.submit({ data: null, ...task });
  const isSuspended = async () => (await http.task(id)).status === "scheduled";
  await waitFor("the task is suspended", isSuspended, WAIT_TIMEOUT_MS);
  return id;
}
