// Tests the values and secrets that `taskmesh init --kubernetes` writes.
import { X509Certificate } from "node:crypto";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { beforeEach, expect, test, vi } from "vitest";
import { initCommand } from "../../../src/cli/init/command.js";
import { CHART_FOLDER, withSettings } from "../../../src/cli/init/machine-config.js";
import { parseConnectionString } from "../../../src/contract/input/connection-string.js";
import { VERSION } from "../../../src/platform/config/version.js";
import { updateTokenFile } from "../../../src/security/access/token-file.js";
import { parseCertificates } from "../../../src/security/tls/certificate-files.js";
import { CertificateFolder } from "../../../src/security/tls/certificate-folder.js";

const NEW = ["--kubernetes", "queue", "--image", "localhost:5000/taskmesh:1"];
const AGAIN = ["--kubernetes", "queue"];
let directory: string;

type Secrets = Record<"files" | "redis" | "connection" | "monitoring", Record<string, string>>;

beforeEach(() => {
  directory = mkdtempSync(path.join(tmpdir(), "taskmesh-init-"));
  const output = vi.spyOn(process.stdout, "write").mockReturnValue(true);
  return () => {
    output.mockRestore();
    rmSync(directory, { recursive: true });
  };
});

const init = (...args: string[]) =>
  initCommand().parseAsync([...args, "--out", directory], { from: "user" });
const read = (file: string): string => readFileSync(path.join(directory, file), "utf8");
const values = () => JSON.parse(read("kubernetes/values.json")) as object;
const secrets = () => (JSON.parse(read("kubernetes/secrets.json")) as { secrets: Secrets }).secrets;
const connection = () => parseConnectionString(secrets().connection.TASKMESH_CONNECTION_STRING);
const tokensIn = ({ files }: Secrets) =>
  (JSON.parse(files["tokens.json"]) as { tokens: { id: string; name: string }[] }).tokens;

test("the chart has the package's version", () => {
  const chart = readFileSync(path.join(CHART_FOLDER, "Chart.yaml"), "utf8");

  expect(chart).toContain(`\nversion: ${VERSION}\nappVersion: ${VERSION}\n`);
});

test("the cluster gets neither the CA key nor the admin token", async () => {
  await init(...NEW, "--mesh", "shop");

  expect(values()).toEqual({
    ...{ fullnameOverride: "shop", namespaceOverride: "queue", replicas: 3 },
    image: { repository: "localhost:5000/taskmesh", tag: "1", digest: "" },
    config: { mesh: "shop" },
  });
  for (const file of ["admin/certs/ca.key", "admin/admin.token"])
    expect(read("kubernetes/secrets.json")).not.toContain(
      JSON.stringify(read(file).trim()).slice(1, -1),
    );
  expect(connection().nodes).toEqual(
    [0, 1, 2].map((at) => `shop-${at}.shop-headless.queue.svc:50051`),
  );
  const gateway = new X509Certificate(secrets().files["gateway.crt"]);
  for (const host of ["shop.queue", "shop-7.shop-headless.queue.svc", "localhost"])
    expect(gateway.checkHost(host)).toBeDefined();
});

test("a second run changes only what it is given, and keeps the operator's edits", async () => {
  await init(...NEW);
  const file = path.join(directory, "kubernetes/secrets.json");
  writeFileSync(file, withSettings(readFileSync(file, "utf8"), { "secrets.files.keys": "mine" }));
  const [oldValues, old] = [values(), secrets()];

  await init(...AGAIN);
  expect([values(), secrets()]).toEqual([oldValues, old]);

  await init(...AGAIN, "--replicas", "5");
  expect(values()).toEqual({ ...oldValues, replicas: 5 });
  expect(secrets()).toMatchObject({ files: old.files, redis: old.redis });
  expect(secrets().files).toHaveProperty(["node-taskmesh-4.key"]);
  expect(connection().nodes).toHaveLength(5);
});

test("renewed certificates reach the secrets", async () => {
  await init(...NEW);
  await new CertificateFolder(path.join(directory, "admin/certs"), "taskmesh").renew(30);

  await init(...AGAIN, "--refresh");

  expect(secrets().files["node-taskmesh-1.crt"]).toBe(read("admin/certs/node-taskmesh-1.crt"));
  expect(secrets().monitoring["tls.crt"]).toBe(read("admin/certs/client-prometheus.crt"));
});

test("a lost admin folder is replaced from the secrets", async () => {
  await init(...NEW);
  const [old, oldToken] = [secrets(), connection().token];
  rmSync(path.join(directory, "admin"), { recursive: true });
  await expect(init(...AGAIN)).rejects.toThrow("--new-admin");

  await init(...AGAIN, "--new-admin");

  const { files, redis } = secrets();
  expect([files["node-taskmesh-0.key"], redis]).toEqual([
    old.files["node-taskmesh-0.key"],
    old.redis,
  ]);
  expect(parseCertificates(Buffer.from(files["ca.crt"]), "ca.crt")).toHaveLength(2);
  expect(tokensIn(secrets()).map(({ name }) => name)).toEqual([
    "application",
    "admin",
    "application-2",
    "prometheus",
  ]);
  expect(files["tokens.json"]).not.toContain(tokensIn(old)[0].id);
  expect(connection().token).not.toBe(oldToken);
});

test("a replacement of the applications' token has the same access", async () => {
  await init(...NEW);
  const grants = [{ role: "submit" as const, queues: ["mail"] }];
  updateTokenFile(path.join(directory, "admin/tokens.json"), (tokens) =>
    tokens.map((one) => (one.name === "application" ? { ...one, grants } : one)),
  );
  await init(...AGAIN);
  rmSync(path.join(directory, "admin"), { recursive: true });

  await init(...AGAIN, "--new-admin");

  expect(tokensIn(secrets())).toContainEqual(
    expect.objectContaining({ name: "application-2", grants }),
  );
});

test("no Secret holds a token whose entry was deleted", async () => {
  await init(...NEW);
  updateTokenFile(path.join(directory, "admin/tokens.json"), (tokens) => tokens.slice(0, 1));

  await init(...AGAIN);

  expect([secrets().connection, secrets().monitoring]).toEqual([{}, {}]);
});

test.each([
  [[], "either the hosts"],
  [["a", ...NEW], "either the hosts"],
  [["a", "--replicas", "3"], "require --kubernetes"],
  [AGAIN, "requires --image"],
  [["--kubernetes", "Queue"], "expected a namespace"],
  [[...NEW, "--replicas", "2"], "use 1, 3 or 5"],
  [[...AGAIN, "--image", "https://example.com/x"], "expected an image"],
  [[...NEW, "--mesh", "1st"], "starting with a letter"],
  [[...NEW, "--new-admin"], "helm get values"],
])("%j is rejected, and writes nothing", async (args, message) => {
  await expect(init(...args)).rejects.toThrow(message);

  expect(existsSync(path.join(directory, "admin"))).toBe(false);
});

test.each([
  [NEW, ["--kubernetes", "other"], "in the namespace queue"],
  [NEW, [...AGAIN, "--mesh", "other"], "omit --mesh"],
  [NEW, [...AGAIN, "--redis", "redis://cache"], "omit --redis"],
  [NEW, [...AGAIN, "--new-admin"], "has an admin folder"],
  [NEW, ["a"], "holds a mesh on Kubernetes"],
  [["a"], NEW, "has no kubernetes folder"],
])("after %j, %j is rejected", async (first, second, message) => {
  await init(...first);

  await expect(init(...second)).rejects.toThrow(message);
});
