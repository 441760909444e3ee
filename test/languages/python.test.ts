// The Python package, by its own tools: built from clients/python, checked, and used beside a mesh of processes.
import { existsSync } from "node:fs";
import path from "node:path";
import { afterAll, beforeAll, expect, test, type TestContext } from "vitest";
import { packageRoot } from "../cli/built-cli.js";
import { TestCertificates } from "../support/certificates.js";
import { MeshProcess } from "../support/mesh-process.js";
import { runProgram, type ProgramResult } from "../support/run-program.js";
import { startMesh } from "../support/start-mesh.js";
import { TestTokens } from "../support/tokens.js";

const INSTALL_MS = 300_000;
const RUN_MS = 600_000;

const folder = path.join(packageRoot, "clients/python");
const environment = path.join(packageRoot, "node_modules/.cache/taskmesh-python");
const python = path.join(environment, "bin/python");

/** Every call of the package brings one along. */
const tokens = new TestTokens();
let mesh: MeshProcess | undefined;
let missing = "";

beforeAll(async () => {
  const check = "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 11))";
  if (!(await runProgram("python3", ["-c", check])).ok) {
    missing = "Python 3.11 with venv";
    return;
  }
  if (!existsSync(python)) await succeeds("python3", "-m", "venv", environment);
  const install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
  const needed = path.join(folder, "requirements-dev.txt");
  if (!(await runProgram(python, [...install, "-r", needed])).ok) {
    missing = "PyPI, for clients/python/requirements-dev.txt,";
    return;
  }
  await succeeds(python, ...install, "--no-build-isolation", "--no-deps", folder);
  const config = { chaos: { enabled: true }, access: tokens.access };
  mesh = await MeshProcess.start({ config, token: tokens.admin });
}, INSTALL_MS);
afterAll(async () => {
  await mesh?.close();
  tokens.remove();
}, 60_000);

async function succeeds(program: string, ...args: string[]): Promise<void> {
  const { ok, output } = await runProgram(program, args);
  expect(ok, output).toBe(true);
}

/** Runs a module in the folder of the package, beside the mesh. */
function run(context: TestContext, ...args: string[]): Promise<ProgramResult> {
  if (mesh === undefined) context.skip(`${missing} is missing`);
  const [, ...grpcPorts] = mesh.ports;
  const nodes = grpcPorts.map((port) => `127.0.0.1:${port}`).join();
  const variables = [
    `TASKMESH_NODES=${nodes}`,
    `TASKMESH_URL=${mesh.http.url}`,
    `TASKMESH_TOKEN=${tokens.admin}`,
  ];
  return runProgram("env", ["-C", folder, ...variables, python, "-m", ...args]);
}

test.for([
  ["its types hold", "mypy"],
  ["it is free of what the linter finds", "ruff", "check"],
  ["it is formatted", "ruff", "format", "--check"],
  ["it submits and runs tasks, whoever goes away", "pytest", "--quiet"],
] as const)("%s", { timeout: RUN_MS }, async ([, ...args], context) => {
  const { ok, output } = await run(context, ...args);

  expect(ok, output).toBe(true);
});

test("it shows its certificate to a mesh with TLS", { timeout: RUN_MS }, async (context) => {
  if (mesh === undefined) context.skip(`${missing} is missing`);
  const holders = [{ role: "node", id: "n1" }, { role: "gateway" }, { role: "client" }] as const;
  const certificates = await TestCertificates.create("test", holders);
  // As in Kubernetes, the certificate does not contain the address of the node.
  await certificates.issue(holders[0], undefined, []);
  const secured = await startMesh({ nodes: 1, certificates });
  const place = [
    `TASKMESH_TLS_NODE=${secured.addressOf("n1")}`,
    `TASKMESH_TLS_FOLDER=${certificates.folder}`,
  ];

  const pytest = ["-m", "pytest", "--quiet", "tests/test_tls.py"];
  const { ok, output } = await runProgram("env", ["-C", folder, ...place, python, ...pytest]);

  await secured.close();
  certificates.remove();
  expect(ok, output).toBe(true);
});
