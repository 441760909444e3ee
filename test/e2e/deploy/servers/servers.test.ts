// Follows the deployment guide on three machines, and injects faults while applications run. Each test continues with
// the mesh that the previous one left.
import { X509Certificate } from "node:crypto";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { describe, expect, test } from "vitest";
import { waitFor } from "../../../support/wait-for.js";
import { linesOf } from "../../torture/machines/report.js";
import { stepsOf } from "../../torture/machines/sequence.js";
import { Trial } from "../../torture/machines/trial.js";
import { isPartial, labelOf, parseSelection } from "./fault-catalogue.js";
import { POLL, serverTests, TIMEOUT_MS } from "./server-tests.js";
import { PORTS } from "./servers.js";

const TLS_PORTS = [PORTS.node, PORTS.gateway, PORTS.redis, PORTS.sentinel];
const HOSTS = ["n1", "n2", "n3"];
const TORTURE_SEED = 4;
const TORTURE_FAULTS = ["hung-fsync:leader", "cut:leader-primary", "unplugged:both"];

const { servers, startApplications, waitForNewWork, expectNothingLost, expectFullService } =
  serverTests();

describe("three servers", { timeout: TIMEOUT_MS }, () => {
  test("form a mesh if the first machine starts last", async () => {
    await servers.init(HOSTS);
    for (const host of HOSTS.toReversed()) {
      servers.provision(host);
      await servers.disks.attach(host);
      servers.start(host);
      await waitFor(`${host} has started`, () => servers.logOf(host).length > 0);
    }
    await servers.waitUntilTolerant();
    startApplications();
    await expectFullService();
    await expect.poll(async () => (await servers.sentinelState("n1")).ip, POLL).toMatch(/^[\d.]+$/);
  });

  // Each step also kills or unplugs one machine, and each machine has its turn.
  const steps = stepsOf(TORTURE_SEED, HOSTS, TORTURE_FAULTS.map(parseSelection));
  for (const step of TORTURE_FAULTS.map(() => steps.next().value)) {
    test(`report ${labelOf(step)}, continue, and survive the loss that they then allow`, async () => {
      const outcome = await Trial.run(servers, step, 0);

      const report = linesOf(step, outcome).join("\n");
      expect(outcome.violations, report).toEqual([]);
      // The loss of a whole machine, with which every step ends, must fail no call.
      const lossAtMs = isPartial(step) ? (outcome.phases.at(-1)?.startedAtMs ?? 0) : 0;
      const failed = outcome.failedCalls.filter(({ sentAtMs }) => sentAtMs >= lossAtMs);
      expect(failed, report).toEqual([]);
    });
  }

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
    expect((await servers.sentinelState(host))["ip"]).not.toBe(servers.network.addressOf(host));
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

  test("replace a dead machine by one at another address, without the admin folder", async () => {
    const lostToken = readFileSync(path.join(servers.adminFolder, "admin.token"), "utf8").trim();
    await servers.kill("n1");
    await servers.replaceAdminFolder(REPLACED);
    await waitFor("the new admin token works", () => servers.asAdmin("queues"));
    await expect(servers.asAdmin("queues", "--token", lostToken)).rejects.toThrow("revoked");
    servers.provision("n4", { "backups.intervalMs": 20_000 });
    servers.start("n4");
    await servers.waitUntilReady();
    servers.updateApplications();
    await servers.waitUntilTolerant();
    for (const host of REPLACED) {
      await expect
        .poll(() => servers.sentinelState(host))
        .toMatchObject({ "num-other-sentinels": "2", "num-slaves": "2" });
    }
    await expectFullService();
  });

  test("move to the new CA and drop the lost one", async () => {
    // The first certificate in the file is that of the new CA.
    const newCa = path.join(servers.adminFolder, "new-ca.crt");
    const certs = path.join(servers.adminFolder, "certs");
    writeFileSync(newCa, String(new X509Certificate(readFileSync(path.join(certs, "ca.crt")))));
    const connect = `openssl s_client -verify_return_error -CAfile "$0" -cert "$1/client.crt" -key "$1/client.key" -connect "$2" </dev/null`;

    await servers.asAdmin("certs", "renew");
    await servers.distribute();
    for (const address of REPLACED.flatMap((host) => TLS_PORTS.map((port) => `${host}:${port}`))) {
      await waitFor(`${address} has a certificate of the new CA`, () =>
        servers.network.exec("sh", "-c", connect, newCa, certs, address),
      );
    }
    await servers.asAdmin("certs", "renew", "--drop-old-ca");
    await servers.distribute();
    servers.updateApplications();

    await servers.waitUntilTolerant();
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
