// Runs Celery's own workers on a mesh, and the same program on Redis.
import { onTestFinished, test } from "vitest";
import { cliEntry } from "../../support/built-cli.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { TestTokens } from "../../support/tokens.js";
import { PythonPackage, RUN_TIMEOUT_MS } from "./python-package.js";

const python = new PythonPackage();

/** The tests that need several nodes. The SDK handles a leader change below Celery, so one version is enough. */
const REPLICATED = "leader or survive_failures";
/** These test the mesh or Redis, and not the parts of Celery that differ between its versions. */
const VERSION_INDEPENDENT =
  "key_prefix or token or large_message or operator or (brokers and redis)";

test.for([
  { name: "Celery", nodes: 1, tests: ["celery_tests", "-k", `not (${REPLICATED})`] },
  { name: "Celery on three nodes", nodes: 3, tests: ["celery_tests", "-k", REPLICATED] },
  {
    name: "the oldest Celery",
    nodes: 1,
    tests: [
      "celery_tests/test_transport.py",
      "-k",
      `not (${REPLICATED} or ${VERSION_INDEPENDENT})`,
    ],
    requirements: "celery_tests/requirements-oldest.txt",
  },
])(
  "runs $name despite failures",
  { timeout: 2 * RUN_TIMEOUT_MS },
  async ({ nodes, tests, requirements }, context) => {
    python.skipIfMissing(context);
    const overlay = requirements === undefined ? [] : [await python.overlay(requirements)];
    const tokens = new TestTokens();
    onTestFinished(() => tokens.remove());
    const mailToken = tokens.add("mail", "operate:mail");
    const config = { chaos: { enabled: true }, access: tokens.access };
    const mesh = await MeshProcess.start({ nodes, config, token: tokens.admin });
    onTestFinished(() => mesh.close(), 60_000);
    const [, ...grpcPorts] = mesh.ports;
    const command = `taskmesh_command="${process.execPath}" "${cliEntry}"`;

    await python.run(
      ["pytest", "--quiet", "-o", command, ...tests],
      [
        ...overlay,
        `TASKMESH_NODES=${grpcPorts.map((port) => `127.0.0.1:${port}`).join()}`,
        `TASKMESH_URL=${mesh.http.url}`,
        `TASKMESH_TOKEN=${tokens.admin}`,
        `TASKMESH_MAIL_TOKEN=${mailToken}`,
        `TASKMESH_TEST_MESH_REDIS=${mesh.redis().url}`,
      ],
    );
  },
);
