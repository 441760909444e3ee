// Tests a rolling upgrade. The mesh uses only the version that all members support, and an old release exits
// with a clear error afterwards. The later release is this build with a higher version.
import {
  cpSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { type ChildProcess, spawn } from "node:child_process";
import { afterEach, beforeAll, beforeEach, expect, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { buildCli, packageRoot, plainEnvironment } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { RedisServer } from "../../support/redis-server.js";
import { MeshHttp } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";

const WAIT_LIMIT_MS = 60_000;
const IDS = ["n1", "n2", "n3"];
const NEXT_VERSION = SUPPORTED_VERSION + 1;

let folder: string;
let redis: RedisServer;
let http: MeshHttp;
let environment: NodeJS.ProcessEnv;
let ports: readonly number[];
let laterRelease: string;
const children = new Map<string, { readonly child: ChildProcess; output: string }>();

beforeAll(() => buildCli(), 120_000);
beforeEach(async () => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-upgrade-"));
  redis = await RedisServer.start();
  ports = await freePorts(1 + IDS.length);
  http = new MeshHttp(`http://127.0.0.1:${ports[0] ?? 0}`);
  environment = plainEnvironment({
    REDIS_URL: redis.url,
    TASKMESH_DATA: path.join(folder, "data"),
    TASKMESH_GATEWAY_PORT: String(ports[0]),
  });
  laterRelease = buildLaterRelease();
});
afterEach(async () => {
  await Promise.all([...children.keys()].map((name) => stop(name)));
  await redis.stop();
  rmSync(folder, { recursive: true, force: true });
}, WAIT_LIMIT_MS);

/** Copies this build to its own folder and increments SUPPORTED_VERSION. */
function buildLaterRelease(): string {
  const root = path.join(folder, "later");
  cpSync(path.join(packageRoot, "dist"), path.join(root, "dist"), { recursive: true });
  for (const name of ["node_modules", "proto", "src", "package.json", "cluster.config.json"]) {
    symlinkSync(path.join(packageRoot, name), path.join(root, name));
  }
  const chunks = path.join(root, "dist/chunks");
  const files = readdirSync(chunks).filter((name) => name.endsWith(".js"));
  const patchedFiles = files.filter((name) => {
    const text = readFileSync(path.join(chunks, name), "utf8");
    const patched = text.replace(/SUPPORTED_VERSION = \d+/, `SUPPORTED_VERSION = ${NEXT_VERSION}`);
    if (patched !== text) writeFileSync(path.join(chunks, name), patched);
    return patched !== text;
  });
  expect(patchedFiles).not.toEqual([]);
  return root;
}

function start(name: string, release: string, args: readonly string[]): void {
  const child = spawn(process.execPath, [path.join(release, "dist/cli/child.js"), ...args], {
    cwd: folder,
    env: environment,
    stdio: ["ignore", "pipe", "pipe"],
  });
  const entry = { child, output: "" };
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (bytes: Buffer) => (entry.output += bytes.toString()));
  }
  children.set(name, entry);
}

function startNode(id: string, release: string): void {
  const port = String(ports[1 + IDS.indexOf(id)]);
  start(id, release, ["node", "--id", id, "--port", port]);
}

async function stop(name: string): Promise<void> {
  const child = children.get(name)?.child;
  children.delete(name);
  if (child === undefined || child.exitCode !== null) return;
  const exited = new Promise((resolve) => child.once("exit", resolve));
  child.kill("SIGTERM");
  await exited;
}

const waitForAllNodes = (): Promise<unknown> =>
  waitFor(
    "three nodes are active",
    async () => {
      const workers = await http.workers();
      return workers.filter(({ state }) => state === "active").length === IDS.length;
    },
    WAIT_LIMIT_MS,
  );

const meshVersion = async (): Promise<number> =>
  (await http.expectOk<{ readonly version: number }>("GET", "/cluster")).version;

test(
  "nodes are upgraded one at a time while the mesh runs, and an old release cannot rejoin",
  { timeout: 4 * WAIT_LIMIT_MS },
  async () => {
    for (const id of IDS) startNode(id, packageRoot);
    start("gateway", packageRoot, ["gateway"]);
    await waitForAllNodes();
    await waitFor(
      "the mesh version is that of this release",
      async () => (await meshVersion()) === SUPPORTED_VERSION,
    );
    for (const id of IDS) {
      expect(await meshVersion()).toBe(SUPPORTED_VERSION);
      await stop(id);
      startNode(id, laterRelease);
      await waitForAllNodes();
      const { id: task } = await http.submit({ type: "process", data: id });
      expect((await http.waitUntilFinished(task)).status).toBe("completed");
    }
    await waitFor(
      "the mesh version is that of the later release",
      async () => (await meshVersion()) === NEXT_VERSION,
    );

    await stop("n1");
    startNode("n1", packageRoot);

    await waitFor(
      "the old release logs the highest version that it supports",
      () =>
        children
          .get("n1")
          ?.output.includes(`this release supports up to version ${SUPPORTED_VERSION}`),
      WAIT_LIMIT_MS,
    );
    await waitFor("the old release has exited", () => children.get("n1")?.child.exitCode === 1);
    expect(await meshVersion()).toBe(NEXT_VERSION);
  },
);
