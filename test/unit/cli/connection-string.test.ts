// Tests the connection strings that the CLI builds from a configuration.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { beforeEach, expect, test } from "vitest";
import { connectionStringOf } from "../../../src/cli/connect/connection-string.js";
import { NODES_FILE } from "../../../src/cli/connect/mesh-addresses.js";
import { writeDeployment } from "../../../src/cli/init/deployment.js";
import { parseConnectionString } from "../../../src/contract/input/connection-string.js";
import { loadConfig } from "../../../src/platform/config/load.js";

const HOSTS = ["10.0.0.1", "b.example", "10.0.0.3"];
const NODES = HOSTS.map((host) => `${host}:50051`);
let directory: string;

beforeEach(() => {
  directory = mkdtempSync(path.join(tmpdir(), "taskmesh-string-"));
  return () => rmSync(directory, { recursive: true });
});

const at = (file: string): string => path.join(directory, file);
const init = (hosts = HOSTS, refresh = false) =>
  writeDeployment({ directory, hosts, mesh: "shop", redisUrl: undefined, refresh });
const stringIn = (folder: string): string =>
  connectionStringOf(loadConfig({ file: at(`${folder}/cluster.config.json`), env: {} }), "secret");

test("the admin folder and a machine's folder describe the same mesh", async () => {
  await init();

  const parts = parseConnectionString(stringIn("admin"));

  expect(parts).toMatchObject({ nodes: NODES, token: "secret", mesh: "shop", insecure: false });
  expect(parts.authorities.join("")).toBe(readFileSync(at("admin/certs/ca.crt"), "utf8"));
  expect(stringIn("n1")).toBe(stringIn("admin"));
});

test("an admin folder without a list of nodes names every machine, even on its own", async () => {
  await init();
  for (const file of [`admin/${NODES_FILE}`, "n2", "n3"])
    rmSync(at(file), { recursive: true, force: true });
  expect(parseConnectionString(stringIn("admin")).nodes).toEqual(NODES);
});

test.each([
  [{ nodes: { count: 2, grpcPort: 7_000 } }, "127.0.0.1:7000?nodes=127.0.0.1:7001"],
  [
    { nodes: { count: 1, host: "0.0.0.0", advertise: { host: "a" } }, tls: { insecure: true } },
    "a:50051?insecure=true",
  ],
])("the config of up %j names its nodes", (config, rest) => {
  writeFileSync(at("cluster.config.json"), JSON.stringify(config));
  expect(stringIn(".")).toBe(`taskmesh://:secret@${rest}`);
});
