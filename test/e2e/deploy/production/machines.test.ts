// Runs the production scenario on three machines from `init`, which start with the previous release.
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { describe, expect } from "vitest";
import { buildRelease, hasHistory, LATEST_RELEASE } from "../../compatibility/releases.js";
import { POLL, serverTests } from "../servers/server-tests.js";
import { type Platform, productionScenario } from "./scenario.js";

const tests = serverTests(hasHistory ? "" : "requires the git history");
const { servers } = tests;
const backup = path.join(servers.network.dataDirOf("operator"), "backup.tgz");

/** Every file of a machine's folder, except its data. */
function filesOf(host: string): Record<string, string> {
  const folder = servers.folderOf(host);
  const files = readdirSync(folder, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => path.relative(folder, path.join(entry.parentPath, entry.name)))
    .filter((file) => !file.startsWith(`data${path.sep}`));
  return Object.fromEntries(
    files.map((file) => [file, readFileSync(path.join(folder, file), "utf8")]),
  );
}

const machines: Platform = {
  async install() {
    const release = await buildRelease(LATEST_RELEASE);
    // The folders of release 0.4 have this setting.
    const settings = { "redis.announce": "names" };
    await servers.bootstrap(path.join(release, "src/bootstrap/taskmesh.mjs"), settings);
    const file = path.join(servers.adminFolder, "../application/connection-string.txt");
    return readFileSync(file, "utf8").trim();
  },
  async rollOutUpgrade() {
    const folders = servers.hosts.map(filesOf);
    for (const host of servers.hosts) {
      expect(await servers.network.stop(host)).toBe(0);
      servers.start(host);
      await servers.waitUntilReady();
    }
    expect(servers.hosts.map(filesOf)).toEqual(folders);
    // Released SDKs verify these names.
    const announced = async () => (await servers.sentinelState("n1")).ip;
    await expect.poll(announced, POLL).toBeOneOf([...servers.hosts]);
  },
  async loseMachine() {
    const host = await servers.concentrate();
    await servers.network.disconnect(host);
    await servers.kill(host);
    return async () => {
      await servers.init([...servers.hosts.filter((one) => one !== host), "n4"]);
      servers.provision("n4");
      servers.start("n4");
      await servers.waitUntilReady();
    };
  },
  tokens: (...args) => servers.asAdmin("tokens", ...args),
  async backUp() {
    await servers.onMachine("n4", "backup", backup);
  },
  async restore() {
    const [first = "", ...others] = servers.hosts;
    await Promise.all(servers.hosts.map((host) => servers.network.stop(host)));
    await servers.onMachine(first, "restore", backup, "--yes");
    for (const host of others) await servers.onMachine(host, "restore", "--join", "--yes");
    servers.startExited();
    await servers.waitUntilReady();
  },
};

describe("a mesh on machines", () => productionScenario(machines, tests));
