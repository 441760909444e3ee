// Connects the built SDK and CLI to a mesh with TLS and tokens through its connection string, and checks that the
// mesh's secrets and data stay private.
import { spawn } from "node:child_process";
import { chmodSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import path from "node:path";
import { afterAll, assert, beforeAll, describe, expect, test } from "vitest";
import { connectionStringOf } from "../../../../src/cli/connect/connection-string.js";
import { loadConfig } from "../../../../src/platform/config/load.js";
import { inspectRedis } from "../../../../src/platform/redis/inspection.js";
import { connect } from "../../../../src/sdk/client/index.js";
import { cli, plainEnvironment, waitForExit } from "../../../support/built-cli.js";
import { MeshProcess } from "../../../support/mesh-process.js";

let mesh: MeshProcess;
let token: string;
let connectionString: string;
let pem: { readonly ca: string; readonly certificate: string; readonly key: string };

beforeAll(async () => {
  mesh = await MeshProcess.start({ nodes: 1, tls: true, tokens: true });
  const { clientFiles, credentials } = mesh;
  assert(clientFiles !== undefined && typeof credentials.token === "string");
  const read = (file: string): string => readFileSync(file, "utf8");
  const { ca, certificate, key } = clientFiles;
  pem = { ca: read(ca), certificate: read(certificate), key: read(key) };
  token = credentials.token;
  connectionString = connectionStringOf(loadConfig({ file: mesh.configFile, env: {} }), token);
});

afterAll(() => mesh.close());

const nodes = (): string => `127.0.0.1:${mesh.ports[1]}`;
const escaped = (text: string): string => text.replaceAll("\n", "\\n");
const keyLine = (): string => pem.key.split("\n")[2]?.slice(0, 24) ?? "";

describe("an application", () => {
  test.each([
    ["the variable", () => ({ env: { TASKMESH_CONNECTION_STRING: connectionString } })],
    [
      "the option and a certificate as text",
      () => ({
        connection: {
          connectionString,
          tls: { certificate: escaped(pem.certificate), key: escaped(pem.key) },
        },
      }),
    ],
  ])("connects with %s, and reveals no secret", async (title, settingsOf) => {
    const { env = {}, connection = {} }: { env?: NodeJS.ProcessEnv; connection?: object } =
      settingsOf();
    const argument = JSON.stringify({ connection, name: title.replaceAll(" ", "-") });
    const script = path.join(import.meta.dirname, "application.mjs");

    const { code, stdout, stderr } = await waitForExit(
      spawn(process.execPath, [script, argument], { env: plainEnvironment(env) }),
    );

    expect({ code, stderr }).toEqual({ code: 0, stderr: "" });
    expect(JSON.parse(stdout)).toMatchObject({ native: "native", activeInSandbox: 1 });
    expect([token, keyLine()].filter((secret) => stdout.includes(secret))).toEqual([]);
  });

  test.each([
    ["a CA as the whole option", () => ({ token, tls: pem.ca })],
    ["a CA in a Buffer", () => ({ token, tls: { ca: Buffer.from(pem.ca) } })],
    ["a CA with spaces for line breaks", () => ({ token, tls: pem.ca.replaceAll("\n", " ") })],
    ["a CA file", () => ({ token, tls: { ca: mesh.clientFiles?.ca } })],
    ["a key as text", () => ({ token, tls: { ...mesh.clientFiles, key: Buffer.from(pem.key) } })],
  ])("connects with %s", async (_title, credentialsOf) => {
    const client = await connect({ nodes: nodes(), ...credentialsOf() });
    await expect(client.queues.pause("mail")).resolves.toMatchObject({ name: "mail" });
    await client.close();
  });
});

describe("a command", () => {
  const env = () => ({
    TASKMESH_CONNECTION_STRING: connectionString,
    TASKMESH_GATEWAY_PORT: String(mesh.ports[0]),
    TASKMESH_TOKEN: "overridden",
  });

  test("reads the variable, and skips a machine that is down", async () => {
    const withDeadHost = connectionString.replace(/@([^?]+)\?/, "@127.0.4.9:1?nodes=$1&");
    const { code, stdout } = await cli(["status", "--json"], {
      ...env(),
      TASKMESH_CONNECTION_STRING: withDeadHost,
    });
    expect(code).toBe(0);
    expect(JSON.parse(stdout)).toMatchObject({ health: { leader: { id: "n1" } } });
    expect(stdout).not.toContain(new URL(mesh.redis().url).password);
  });

  test("does not use the variable for a mesh that a flag names", async () => {
    const { stderr } = await cli(["queues", "--config", mesh.configFile], env());
    expect(stderr).toContain("(401)");
  });

  test("calls a node of the string", async () => {
    const { stdout } = await cli(["call", "mesh.v1.ClusterService/GetCluster"], env());
    expect(JSON.parse(stdout)).toMatchObject({ nodeId: "n1" });
  });

  test("does not quote a secret in the wrong argument", async () => {
    const results = await Promise.all([
      cli([connectionString]),
      cli(["tasks", "--limit", token, "--verbose"]),
      cli(["redis", `--redis=${pem.key}`]),
    ]);
    for (const { stderr } of results) expect(stderr).toContain("[hidden]");
    const output = JSON.stringify(results);
    expect([token, keyLine()].filter((secret) => output.includes(secret))).toEqual([]);
  });

  test("reports that the mesh needs TLS", async () => {
    const plain = connectionString.replace(/\?.*/, "");
    const { stderr } = await cli(["queues", "--connection-string", plain], env());
    expect(stderr).toContain("if it uses TLS");
    expect(stderr).not.toContain(token);
  });
});

describe("the data of up", () => {
  const folders = (): string[] => ["nodes", "redis"].map((name) => path.join(mesh.dataDir, name));
  const sharedFiles = (): string[] =>
    folders()
      .flatMap((folder) =>
        [".", ...readdirSync(folder, { recursive: true, encoding: "utf8" })].map((name) =>
          path.join(folder, name),
        ),
      )
      .filter((file) => !path.basename(file).includes("lock"))
      .filter((file) => ((statSync(file, { throwIfNoEntry: false })?.mode ?? 0) & 0o077) !== 0);
  const publicUrl = (): string => `redis://${new URL(mesh.redis().url).host}`;
  const isOpen = async (): Promise<boolean> =>
    (await inspectRedis({ url: publicUrl() }, 10_000, undefined)).kind === "usable";

  test("is private, and commands still reach Redis after a restart", async () => {
    const { url } = mesh.redis();
    const output = await mesh.signal("SIGTERM");
    await mesh.startAgain();

    expect(sharedFiles()).toEqual([]);
    expect(mesh.redis().url).toBe(url);
    expect(await isOpen()).toBe(false);
    const command = ["redis", "--json", "--config", mesh.configFile];
    const results = [await cli(command), await cli(command, { REDIS_URL: publicUrl() })];
    expect(results).toMatchObject([{ code: 0 }, { code: 0 }]);
    expect(JSON.stringify([output, results])).not.toContain(new URL(url).password);
    expect(mesh.stderr()).not.toContain("WARNING");
  });

  test("of an earlier release becomes private", async () => {
    await mesh.signal("SIGTERM");
    rmSync(path.join(mesh.dataDir, "redis/password"));
    for (const folder of [mesh.folder, mesh.dataDir, ...folders()]) chmodSync(folder, 0o755);

    await mesh.startAgain();

    expect(await isOpen()).toBe(false);
    expect(sharedFiles()).toEqual([]);
  });
});
