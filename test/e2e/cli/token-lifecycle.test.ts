// Follows tokens through restores, refreshes and read-only folders, on three machines from `init`. The tests run in
// order.
import { spawn } from "node:child_process";
import { chmodSync, cpSync, existsSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { parseConnectionString } from "../../../src/contract/input/connection-string.js";
import { readTokenFile, updateTokenFile } from "../../../src/security/access/token-file.js";
import { buildCli, cli, cliEntry, plainEnvironment, waitForExit } from "../../support/built-cli.js";
import { LoopbackMesh, outputOf } from "../../support/cli/loopback-mesh.js";
import { RedisServer } from "../../support/redis-server.js";

const HOSTS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
const NOBODY = 65_534;

describe.skipIf(process.platform !== "linux")("tokens (127.0.0.2 needs Linux)", () => {
  let redis: RedisServer;
  let mesh: LoopbackMesh;

  beforeAll(async () => {
    buildCli();
    redis = await RedisServer.start();
    mesh = await LoopbackMesh.create({ name: "shop", hosts: HOSTS, redisUrl: redis.url });
    await mesh.start();
  });
  afterAll(async () => {
    await mesh.remove();
    await redis.stop();
  });

  const add = (name: string) => outputOf(mesh.admin("tokens", "add", name, "--role", "operate"));
  const expectVerdict = (token: string, verdict: string) =>
    expect.poll(() => mesh.verdictsOn(token), { timeout: 20_000 }).toEqual([verdict]);
  const adminNames = () =>
    readTokenFile(mesh.pathOf("init/admin/tokens.json")).map(({ name }) => name);
  const deleteEntry = (name: string): void =>
    updateTokenFile(mesh.pathOf("init/admin/tokens.json"), (all) =>
      all.filter((one) => one.name !== name),
    );

  /** Runs a command as an unprivileged user, in a read-only copy of a machine's folder. */
  function podWith(config?: object) {
    const folder = mesh.pathOf("secret");
    const filter = (source: string) => path.basename(source) !== "data";
    cpSync(mesh.pathOf("n2"), folder, { recursive: true, filter });
    const file = path.join(folder, "cluster.config.json");
    if (config !== undefined) writeFileSync(file, JSON.stringify(config));
    const setMode = (mode: number): void => {
      for (const name of [".", ...readdirSync(folder, { recursive: true, encoding: "utf8" })])
        chmodSync(path.join(folder, name), mode);
    };
    setMode(0o555);
    onTestFinished(() => {
      setMode(0o755);
      rmSync(folder, { recursive: true });
    });
    const user = process.getuid?.() === 0 ? { uid: NOBODY, gid: NOBODY } : {};
    const env = plainEnvironment({ TASKMESH_CONFIG: file });
    return (...args: readonly string[]) =>
      waitForExit(spawn(process.execPath, [cliEntry, "tokens", ...args], { ...user, env }));
  }

  const gatewayConfig = () => ({
    mesh: "shop",
    redis: { url: redis.url },
    nodes: { grpcPort: mesh.grpcPort },
    gateway: { host: "127.0.0.5" },
    tls: { folder: "certs" },
    access: { tokensFile: "tokens.json" },
  });

  test("an entry that is deleted from the admin folder is revoked by a refresh", async () => {
    const token = await add("deleted");
    deleteEntry("deleted");

    await outputOf(mesh.init("--refresh"));

    expect(adminNames()).not.toContain("deleted");
    expect(await mesh.verdictsOn(token)).toEqual(["rejected"]);
  });

  test("a rotation outlasts the restore of an older backup, and no node writes its file", async () => {
    const [old, file] = [
      mesh.read("init/application/application.token"),
      mesh.read("n1/tokens.json"),
    ];
    await outputOf(mesh.on("n1", "backup", mesh.pathOf("backup.tgz")));
    await outputOf(mesh.admin("tokens", "remove", "application"));
    const token = await add("application");
    await mesh.stop();

    await mesh.restore("n1", mesh.pathOf("backup.tgz"));

    expect(await mesh.verdictsOn(token)).toEqual(["accepted"]);
    expect(await mesh.verdictsOn(old)).toEqual(["rejected"]);
    expect(mesh.read("n1/tokens.json")).toBe(file);
  });

  test("the other machines give the changes back if the restored one has lost its disk", async () => {
    const [old, token] = [mesh.read("init/application/application.token"), await add("late")];
    await mesh.stop();
    rmSync(mesh.pathOf("n3/data"), { recursive: true });

    await mesh.restore("n3", mesh.pathOf("backup.tgz"));

    await expectVerdict(token, "accepted");
    await expectVerdict(old, "rejected");
  });

  test.for(["machine", "gateway"])("a read-only %s changes them through the mesh", async (pod) => {
    const tokens = podWith(pod === "gateway" ? gatewayConfig() : undefined);

    const text = await outputOf(tokens("add", pod, "--role", "operate", "--connection-string"));
    const { nodes, authorities, token = "" } = parseConnectionString(text);
    expect(nodes.toSorted()).toEqual(HOSTS.map((host) => `${host}:${mesh.grpcPort}`));
    expect(authorities.join("").trim()).toBe(mesh.read("n1/certs/ca.crt"));
    await outputOf(
      cli(["call", "mesh.v1.ClusterService/GetCluster", "{}", "--connection-string", text]),
    );
    const listed = await tokens("list");
    expect([listed.stdout, listed.stderr]).toEqual([expect.stringContaining(pod), ""]);

    await outputOf(tokens("remove", pod));
    expect(await mesh.verdictsOn(token)).toEqual(["rejected"]);
  });

  test("a pod that listens on the network creates no token for loopback addresses", async () => {
    const tokens = podWith({ ...gatewayConfig(), gateway: { host: "0.0.0.0" } });

    const added = await tokens("add", "unreachable", "--role", "read", "--connection-string");

    expect(added).toMatchObject({ code: 1, stdout: "" });
    expect(added.stderr).toContain("nodes.advertise.host");
    expect(await outputOf(tokens("list"))).not.toContain("unreachable");
  });

  test("a pod's changes outlast a restart with files that know nothing of them", async () => {
    const [filed, unhanded] = [await add("filed"), await add("unhanded")];
    await outputOf(mesh.init("--refresh"));
    mesh.copyFolders();
    const deleted = await add("deleted-offline");
    const tokens = podWith();
    const token = await outputOf(tokens("add", "shop", "--role", "operate"));
    await outputOf(tokens("remove", "filed"));
    await mesh.stop();

    const to = mesh.pathOf("unused.token");
    expect(await tokens("add", "offline", "--role", "read")).toMatchObject({ code: 1, stdout: "" });
    expect((await tokens("add", "offline", "--role", "read", "--to", to)).code).toBe(1);
    expect(existsSync(to)).toBe(false);
    expect(await tokens("remove", "unhanded")).toMatchObject({ code: 1, stdout: "" });
    await outputOf(mesh.init("--refresh"));
    deleteEntry("deleted-offline");
    const refreshed = await mesh.init("--refresh");
    expect([refreshed.code, refreshed.stderr]).toEqual([
      1,
      expect.stringContaining("are still valid"),
    ]);
    mesh.copyFolders();
    await mesh.start();

    expect(adminNames()).toContain("filed");
    expect(await mesh.verdictsOn(filed)).toEqual(["rejected"]);
    for (const one of [token, unhanded]) expect(await mesh.verdictsOn(one)).toEqual(["accepted"]);
    await outputOf(mesh.init("--refresh"));
    expect(await mesh.verdictsOn(deleted)).toEqual(["rejected"]);
  });
});
