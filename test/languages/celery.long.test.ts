// Runs Celery's own workers on three nodes, and the same program on Redis.
import { onTestFinished, test } from "vitest";
import { cliEntry } from "../cli/built-cli.js";
import { MeshProcess } from "../support/mesh-process.js";
import { TestTokens } from "../support/tokens.js";
import { PythonPackage, RUN_TIMEOUT_MS } from "./python-package.js";

const python = new PythonPackage();

test("runs Celery despite failures", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  const tokens = new TestTokens();
  onTestFinished(() => tokens.remove());
  const mailToken = tokens.add("mail", "operate:mail");
  const config = { chaos: { enabled: true }, access: tokens.access };
  const mesh = await MeshProcess.start({ config, token: tokens.admin });
  onTestFinished(() => mesh.close(), 60_000);
  const [, ...grpcPorts] = mesh.ports;
  const command = `taskmesh_command="${process.execPath}" "${cliEntry}"`;

  await python.run(
    ["pytest", "--quiet", "-o", command, "celery_tests"],
    [
      `TASKMESH_NODES=${grpcPorts.map((port) => `127.0.0.1:${port}`).join()}`,
      `TASKMESH_URL=${mesh.http.url}`,
      `TASKMESH_TOKEN=${tokens.admin}`,
      `TASKMESH_MAIL_TOKEN=${mailToken}`,
      `TASKMESH_TEST_MESH_REDIS=${mesh.redis().url}`,
    ],
  );
});
