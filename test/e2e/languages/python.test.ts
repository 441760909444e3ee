// Checks and tests the Python package with its own tools.
import { fileURLToPath } from "node:url";
import { onTestFinished, test } from "vitest";
import { TestCertificates } from "../../support/certificates.js";
import { startMesh } from "../../support/start-mesh.js";
import { PythonPackage, RUN_TIMEOUT_MS, SLOW_TESTS } from "./python-package.js";

const PROGRAMS = fileURLToPath(new URL("../..", import.meta.url));
const python = new PythonPackage();

test.for([
  ["passes the type check", "mypy"],
  ["passes the linter", "ruff", "check", "--no-respect-gitignore", ".", PROGRAMS],
  ["is formatted", "ruff", "format", "--check", "--no-respect-gitignore"],
] as const)("%s", { timeout: RUN_TIMEOUT_MS }, async ([, ...args], context) => {
  python.skipIfMissing(context);
  await python.run(args);
});

test("submits and runs tasks despite failures", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  await python.testWithMesh(SLOW_TESTS.map((file) => `--ignore=${file}`));
});

test("works with its oldest dependencies", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  const names = ["dependencies", "protocol", "steps"];
  await python.testWithOverlay(
    "requirements-oldest.txt",
    names.map((name) => `tests/test_${name}.py`),
  );
});

test("authenticates with a TLS certificate", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  const identities = [{ role: "node", id: "n1" }, { role: "gateway" }, { role: "client" }] as const;
  const certificates = await TestCertificates.create("test", identities);
  // As in Kubernetes, the certificate does not contain the address of the node.
  await certificates.issue(identities[0], undefined, []);
  const tlsMesh = await startMesh({ nodes: 1, certificates });
  const variables = [
    `TASKMESH_TLS_NODE=${tlsMesh.addressOf("n1")}`,
    `TASKMESH_TLS_FOLDER=${certificates.folder}`,
  ];

  onTestFinished(async () => {
    await tlsMesh.close();
    certificates.remove();
  });

  await python.run(["pytest", "--quiet", "tests/test_tls.py"], variables);
});
