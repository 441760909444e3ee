// Follows the deployment guide on three machines, and loses them in every way while applications run. Each test
// continues with the mesh that the previous one left.
import { readdirSync } from "node:fs";
import path from "node:path";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { PythonPackage } from "../../languages/python-package.js";
import { waitFor } from "../../../support/wait-for.js";
import { type Health, Servers } from "./servers.js";

const TIMEOUT_MS = 600_000;
const POLL = { timeout: 120_000, interval: 250 };
const HOSTS = ["n1", "n2", "n3"];

const python = new PythonPackage();
const servers = new Servers();
let skipReason: string;
let startedAtMs: number;

beforeAll(async () => {
  skipReason = await servers.network.prepare();
  if (skipReason === "") await servers.installation.install();
}, TIMEOUT_MS);
afterAll(() => servers.remove());
beforeEach((context) => {
  if (skipReason !== "")
    context.skip(`requires root on Linux with network namespaces: ${skipReason}`);
  python.skipIfMissing(context);
  startedAtMs = Date.now();
  context.onTestFailed(() => {
    for (const name of servers.network.processNames)
      process.stderr.write([name, ...servers.logOf(name).slice(-40), ""].join("\n"));
  });
});

async function waitForNewWork(): Promise<void> {
  const nowMs = Date.now();
  await expect.poll(() => servers.journal.idleSince(nowMs), POLL).toEqual([]);
}

async function expectNothingLost(): Promise<void> {
  await waitForNewWork();
  const nowMs = Date.now();
  await expect.poll(() => servers.journal.unfinished(nowMs), POLL).toEqual([]);
}

async function expectFullService(): Promise<void> {
  await expectNothingLost();
  const failed = servers.journal.failedSince(startedAtMs);
  expect(failed.filter(({ sentAtMs }) => sentAtMs >= startedAtMs)).toEqual([]);
}

/** Starts with the machine that has both the leader and the Redis primary. */
async function loseEach(lose: (host: string) => Promise<void>, restore: (host: string) => unknown) {
  const remaining = new Set(HOSTS);
  while (remaining.size > 0) {
    await servers.waitUntilTolerant();
    const worst = await servers.concentrate();
    const [host = ""] = remaining.has(worst) ? [worst] : remaining;
    remaining.delete(host);
    await lose(host);
    await expectFullService();
    const survivor = HOSTS.find((other) => other !== host) ?? "";
    await expect
      .poll(async () => (await servers.get<Health>(survivor, "/health")).faultTolerance)
      .toMatchObject({ survivesMachineLoss: "no" });
    await restore(host);
  }
  await servers.waitUntilTolerant();
  await expectFullService();
}

describe("three servers", { timeout: TIMEOUT_MS }, () => {
  test("form a mesh if the first machine starts last", async () => {
    await servers.init(HOSTS);
    for (const host of HOSTS.toReversed()) {
      servers.provision(host);
      servers.start(host);
      await waitFor(`${host} has started`, () => servers.logOf(host).length > 0);
    }
    await servers.waitUntilTolerant();
    servers.startApplications({ mode: "workflows", intervalMs: 1_000 }, python.interpreter);
    await expectFullService();
  });

  test("serve every call while each machine is killed", () =>
    loseEach(
      (host) => servers.kill(host),
      (host) => servers.start(host),
    ));

  test("serve every call while each machine's packets are dropped", () =>
    loseEach(
      (host) => servers.network.disconnect(host),
      (host) => servers.network.reconnect(host),
    ));

  test("hand over the primary on a clean stop", async () => {
    const host = await servers.concentrate();
    expect(await servers.network.stop(host)).toBe(0);
    expect(servers.logOf(host).join("\n")).toContain("handed the Redis primary over");
    servers.start(host);
    await servers.waitUntilTolerant();
    await expectFullService();
  });

  test("admit the primary's machine with an empty disk", async () => {
    const host = await servers.concentrate();
    await servers.kill(host);
    servers.provision(host);
    servers.start(host);
    await servers.waitUntilTolerant();
    await expectFullService();
    expect((await servers.sentinelState(host))["ip"]).not.toBe(host);
  });

  test("continue after all lost power, even before the primary's machine returns", async () => {
    const primary = await servers.concentrate();
    await servers.kill(...HOSTS);
    for (const host of HOSTS) if (host !== primary) servers.start(host);
    await expectNothingLost();
    await servers.kill(...HOSTS);
    for (const host of HOSTS) servers.start(host);
    await servers.waitUntilTolerant();
    await expectNothingLost();
  });

  const REPLACED = ["n4", "n2", "n3"];

  test("replace a dead machine by one at another address", async () => {
    await servers.kill("n1");
    await servers.init(REPLACED);
    servers.provision("n4", { "backups.intervalMs": 20_000 });
    servers.start("n4");
    await servers.waitUntilTolerant();
    for (const host of REPLACED) {
      await expect
        .poll(() => servers.sentinelState(host))
        .toMatchObject({ "num-other-sentinels": "2", "num-slaves": "2" });
    }
    await expectFullService();
  });

  test("restore a scheduled backup", async () => {
    const submit = async (): Promise<string> => {
      const output = await servers.asAdmin("submit", "order", "{}", "--delay", "1h", "--json");
      return (JSON.parse(output) as { id: string }).id;
    };
    const folder = path.join(servers.folderOf("n4"), "data/backups");
    const backups = () => readdirSync(folder).filter((name) => name.endsWith(".tgz"));
    const before = await submit();
    await waitForNewWork();
    const older = backups();
    const backup = await waitFor(
      "a backup is written",
      () => backups().find((name) => !older.includes(name)),
      150_000,
    );
    const after = await submit();

    expect(await Promise.all(REPLACED.map((host) => servers.network.stop(host)))).toEqual([
      0, 0, 0,
    ]);
    await servers.onMachine("n2", "restore", path.join(folder, backup), "--yes");
    for (const host of ["n3", "n4"]) await servers.onMachine(host, "restore", "--join", "--yes");
    for (const host of REPLACED) servers.start(host);

    await servers.waitUntilTolerant();
    await waitForNewWork();
    expect(await servers.get("n3", `/tasks/${before}`)).toMatchObject({ status: "scheduled" });
    expect(await servers.get("n3", `/tasks/${after}`)).toMatchObject({
      code: "not_found",
    });
  });
});
