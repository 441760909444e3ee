// What the worker in billing.mjs leaves: the defaults of its types, alerts, live output, children that are cancelled
// with their parent, stopped workflows and a running batch.
import { expect, onTestFinished } from "vitest";
import { connect } from "../../../src/sdk/client/index.js";
import { packageRoot } from "../../support/built-cli.js";
import type { MeshHttp, TaskView } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import type { MixedMesh } from "./mixed-mesh.js";
import { startWorker, submitAndAwaitSuspension } from "./stored-workflows.js";

const PROGRAM = "billing.mjs";
const RESOLVED_VALUE = "from the operator";
const DAY_MS = 86_400_000;

export interface StoredBilling {
  /** The tasks whose state only a call changes. */
  readonly ids: Readonly<
    Record<
      | "deadInvoice"
      | "alert"
      | "delayedInvoice"
      | "statement"
      | "waitingParent"
      | "waitingChild"
      | "deadParent"
      | "cancelledChild"
      | "stopped"
      | "resolved",
      string
    >
  >;
  readonly batch: readonly string[];
}

/** Requires a paused queue named "paused". */
export async function writeBilling(mesh: MixedMesh, build: string): Promise<StoredBilling> {
  const { http } = mesh;
  await startWorker(mesh, build, "released", PROGRAM);
  const submit = async (type: string, options = {}): Promise<string> =>
    (await http.submit({ type, data: null, ...options })).id;
  const finish = async (type: string) => (await http.waitUntilFinished(await submit(type))).id;
  const suspend = (type: string) => submitAndAwaitSuspension(mesh, { type });
  const reach = (id: string, status: string) =>
    waitFor(`the task is ${status}`, async () => (await http.task(id)).status === status);

  const deadInvoice = await finish("invoice");
  const alert = (await alertOf(http, deadInvoice)).id;
  const delayedInvoice = await submit("invoice", { delayMs: DAY_MS });
  const statement = await suspend("statement");

  const [waitingParent, deadParent] = [await suspend("collect"), await suspend("collect")];
  const waitingChild = await childOf(http, waitingParent);
  const cancelledChild = await childOf(http, deadParent);
  await http.expectOk("POST", `/tasks/${deadParent}/events/due`, {});
  await reach(cancelledChild, "cancelled");

  const [stopped, resolved] = [await finish("transfer"), await finish("lookup")];
  await resolveAsDone(http, resolved);
  await reach(resolved, "scheduled");

  const batch = await Promise.all([0, 1].map((data) => submit("export", { data })));
  for (const id of batch) await reach(id, "running");
  const ids = {
    ...{ deadInvoice, alert, delayedInvoice, statement, stopped, resolved },
    ...{ waitingParent, waitingChild, deadParent, cancelledChild },
  };
  return { ids, batch };
}

/** The paths whose responses must survive the upgrade. */
export const routesOfBilling = ({ ids }: StoredBilling): string[] =>
  Object.values(ids).flatMap((id) => [`/tasks/${id}`, `/tasks/${id}/steps`]);

/**
 * Requires that the paused queue was resumed.
 * @param hasOutput false after a rebuild of Redis, which alone holds live output
 */
export async function expectBillingToContinue(
  mesh: MixedMesh,
  phases: readonly StoredBilling[],
  hasOutput: boolean,
): Promise<void> {
  const { http } = mesh;
  // No worker has declared these defaults to this build yet.
  const invoice = await http.submit({ type: "invoice", data: null, delayMs: DAY_MS });
  expect(invoice).toMatchObject({ queue: "billing", maxAttempts: 7, onDead: "alert" });

  await startWorker(mesh, packageRoot, "current", PROGRAM);
  for (const stored of phases) {
    await expectAlerts(http, stored);
    await expectOutput(mesh, stored, hasOutput);
    await expectChildrenToFollowParents(http, stored);
    await expectResolutions(http, stored);
    for (const [data, id] of stored.batch.entries())
      expect((await http.waitUntilFinished(id)).result).toEqual([data, "current"]);
  }
}

async function expectAlerts(http: MeshHttp, { ids }: StoredBilling): Promise<void> {
  await http.expectOk("PATCH", `/tasks/${ids.delayedInvoice}`, { delayMs: 0 });
  const invoices = { released: ids.deadInvoice, current: ids.delayedInvoice };
  for (const [build, id] of Object.entries(invoices)) {
    const { result } = await http.waitUntilFinished((await alertOf(http, id)).id);
    expect(result).toMatchObject({ id, error: { message: `no address in ${build}` } });
  }
}

async function expectOutput(
  { http, addresses, env }: MixedMesh,
  { ids }: StoredBilling,
  hasOutput: boolean,
): Promise<void> {
  await http.expectOk("POST", `/tasks/${ids.statement}/events/closed`, {});
  const client = await connect({ nodes: addresses, token: env["TASKMESH_TOKEN"] });
  onTestFinished(() => client.close());
  const items = [];
  for await (const item of client.stream(ids.statement)) items.push(item);
  expect(items.flatMap((item) => (item.type === "chunk" ? [item.chunk] : []))).toEqual([
    ...(hasOutput ? [{ text: "Zoë 🧾", build: "released" }] : []),
    { text: "42", build: "current" },
  ]);
  expect(items.some(({ type }) => type === "gap")).toBe(!hasOutput);
}

async function expectChildrenToFollowParents(
  http: MeshHttp,
  { ids }: StoredBilling,
): Promise<void> {
  await http.expectOk("DELETE", `/tasks/${ids.waitingParent}`);
  expect(await http.waitUntilFinished(ids.waitingChild)).toMatchObject({
    status: "cancelled",
    error: { name: "ParentFailed" },
  });
  await http.expectOk("POST", `/tasks/${ids.deadParent}/retry`);
  await expect.poll(async () => (await http.task(ids.cancelledChild)).status).toBe("scheduled");
}

async function expectResolutions(http: MeshHttp, { ids }: StoredBilling): Promise<void> {
  await http.expectOk("POST", `/tasks/${ids.resolved}/events/confirmed`, {});
  expect((await http.waitUntilFinished(ids.resolved)).result).toBe(RESOLVED_VALUE);

  await resolveAsDone(http, ids.stopped);
  await expect
    .poll(() => http.task(ids.stopped))
    .toMatchObject({ rollback: { state: "finished" } });
  expect(await http.expectOk("GET", `/tasks/${ids.stopped}/steps`)).toMatchObject({
    undone: [{ name: "send" }],
  });
}

function resolveAsDone(http: MeshHttp, id: string): Promise<unknown> {
  const resolution = { done: true, value: RESOLVED_VALUE };
  return http.expectOk("POST", `/tasks/${id}/retry`, { resolution });
}

function alertOf(http: MeshHttp, deadId: string): Promise<TaskView> {
  const isAlert = ({ type, data }: TaskView) =>
    type === "alert" && (data as { id: string }).id === deadId;
  return waitFor("the alert exists", async () => (await http.tasksOf("paused")).find(isAlert));
}

async function childOf(http: MeshHttp, parentId: string): Promise<string> {
  const { tasks } = await http.expectOk<{ tasks: TaskView[] }>("GET", `/tasks?parent=${parentId}`);
  expect(tasks).toHaveLength(1);
  return tasks[0].id;
}
