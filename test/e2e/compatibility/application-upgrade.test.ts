// Upgrades a production mesh and then its application, as the changelog describes. The application in shop/ follows the
// manual of the latest release.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { IDS, Machines } from "../../../bench/restart/machines.js";
import { type Client, connect, type Task, type TaskFilter } from "../../../src/sdk/client/index.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { PythonPackage } from "../languages/python-package.js";
import {
  BUILD_TIMEOUT_MS,
  buildRelease,
  hasHistory,
  installCelery,
  installReleasedPython,
  LATEST_RELEASE,
} from "./releases.js";
import { Deployment, type Rewrite, type Sdks } from "./shop-deployment.js";
import {
  expectNewWork,
  LANGUAGES,
  unexpectedEffects,
  WAIT,
  WAITING_STATES,
} from "./shop-outcomes.js";

/** The changelog's rewrites since the latest release that apply to the application. */
const REWRITES: Rewrite[] = [];

const python = new PythonPackage();

test.skipIf(!hasHistory)(
  "an application of the latest release keeps its tasks and their meaning (needs the git history)",
  { timeout: 2 * BUILD_TIMEOUT_MS },
  async (context) => {
    python.skipIfMissing(context);
    buildCli();
    const released: Sdks = {
      build: await buildRelease(LATEST_RELEASE),
      python: await installReleasedPython(LATEST_RELEASE),
      pythonPath: await installCelery(),
    };
    const current: Sdks = { build: packageRoot, python: python.interpreter };
    const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-shop-"));
    onTestFinished(() => rmSync(folder, { recursive: true, force: true }));
    const machines = new Machines(path.join(folder, "mesh"), released.build, "127.0.8");
    onTestFinished(() => machines.stop());
    await machines.init();
    machines.start();
    await machines.waitUntilReady();
    const { connectionString } = machines;
    const client = await connect({ connectionString, timeoutMs: WAIT.timeout });
    onTestFinished(() => client.close());
    const deploy = (sdks: Sdks, rewrites?: Rewrite[]): Deployment => {
      const deployment = new Deployment(folder, connectionString, sdks, rewrites);
      onTestFinished(() => deployment.kill());
      return deployment;
    };
    const expectProgress = (deployment: Deployment) =>
      Promise.race([expectNewWork(folder), deployment.failure()]);

    writeFileSync(path.join(folder, "journal"), "");
    writeFileSync(path.join(folder, "outage"), "");
    const old = deploy(released);
    old.start("open", "serve");
    await expectProgress(old);
    const ids = await idsBySubject(client);
    const expectWaitingStates = () =>
      expect.poll(() => statesOf(client, ids), WAIT).toEqual(WAITING_STATES);
    await expectWaitingStates();
    const dueTimes = await distantDueTimes(client);

    await machines.runOn("n1", "backup", path.join(folder, "backup.tgz"));
    for (const id of IDS) {
      await machines.upgrade(id, packageRoot);
      await machines.waitUntilReady();
      await expectProgress(old);
    }
    await machines.runOn("n1", "upgrade-check");

    const unchanged = deploy(current);
    unchanged.start("serve", "close");
    await old.stopProducers();
    await old.stopWorkers();
    await expectProgress(unchanged);
    await expectWaitingStates();
    expect(await distantDueTimes(client)).toEqual(dueTimes);

    rmSync(path.join(folder, "outage"));
    await unchanged.stopProducers();
    for (const id of Object.keys(dueTimes)) await client.edit(id, { delayMs: 0 });
    const idsOf = (name: string) => LANGUAGES.map((language) => ids[`${language} ${name}`] ?? "");
    for (const id of idsOf("dead")) await client.retry(id);
    for (const id of [...idsOf("approved"), ...idsOf("trial")])
      await client.sendEvent(id, "approval", true);
    await expect
      .poll(() => Object.keys(unexpectedEffects(folder)).sort(), WAIT)
      .toEqual(["js rejected", "js withdrawn", "py rejected", "py withdrawn"]);

    const rewritten = deploy(current, REWRITES);
    rewritten.startNativeWorkers();
    await unchanged.stopWorkers();
    for (const id of idsOf("rejected")) await client.sendEvent(id, "approval", false);
    for (const id of idsOf("withdrawn")) await client.cancel(id);
    await expect.poll(() => unexpectedEffects(folder), WAIT).toEqual({});
    await expect
      .poll(async () => (await tasksOf(client, { status: "dead" })).map(subjectOf).sort(), WAIT)
      .toEqual(["js rejected", "js trip", "py rejected", "py trip"]);
    await rewritten.stopWorkers();
    expect(unexpectedEffects(folder)).toEqual({});
  },
);

async function tasksOf(client: Client, filter: TaskFilter = {}): Promise<Task[]> {
  const tasks = [];
  for await (const task of client.list(filter)) tasks.push(task);
  return tasks;
}

const subjectOf = ({ data, type }: Task): string => (data as { id?: string }).id ?? type;

async function idsBySubject(client: Client): Promise<Record<string, string>> {
  const tasks = (await tasksOf(client)).filter((task) => subjectOf(task) in WAITING_STATES);
  return Object.fromEntries(tasks.map((task) => [subjectOf(task), task.id]));
}

async function statesOf(client: Client, ids: Record<string, string>): Promise<object> {
  const tasks = await Promise.all(Object.values(ids).map((id) => client.get(id)));
  return Object.fromEntries(tasks.map((task) => [subjectOf(task), stateOf(task)]));
}

function stateOf({ status, rollback, waitingFor }: Task): string {
  if (rollback?.state === "active") return "rolling back";
  return status === "scheduled" ? `scheduled: ${waitingFor}` : status;
}

/** The native tasks and Celery messages that wait for an hour, by ID. */
async function distantDueTimes(client: Client): Promise<Record<string, Date | null>> {
  const soonMs = Date.now() + 600_000;
  const distant = (await tasksOf(client, { waitingFor: ["delay", "retry"] })).filter(
    ({ type, runAt }) => !type.startsWith("bullmq:") && Number(runAt) > soonMs,
  );
  return Object.fromEntries(distant.map(({ id, runAt }) => [id, runAt]));
}
