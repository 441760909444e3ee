// Connects Python, Django and Celery with one connection string, and moves Celery from Redis and back.
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import path from "node:path";
import { onTestFinished, test } from "vitest";
import { formatConnectionString } from "../../../src/contract/input/connection-string.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { TestTokens } from "../../support/tokens.js";
import { PythonPackage, RUN_TIMEOUT_MS } from "./python-package.js";

const python = new PythonPackage();

test("connects and migrates with TLS and a token", { timeout: RUN_TIMEOUT_MS }, async (context) => {
  python.skipIfMissing(context);
  const tokens = new TestTokens();
  onTestFinished(() => tokens.remove());
  const token = tokens.add("application", "operate");
  const config = { access: tokens.access };
  const mesh = await MeshProcess.start({ nodes: 1, tls: true, config, token: tokens.admin });
  onTestFinished(() => mesh.close(), 60_000);
  const caFile = mesh.clientFiles?.ca ?? "";
  const connectionString = formatConnectionString({
    nodes: [`127.0.0.1:${mesh.ports[1]}`],
    token,
    authorities: [new X509Certificate(readFileSync(caFile))],
    insecure: false,
  });

  await python.run(
    ["pytest", "--quiet", "secured_tests"],
    [`TASKMESH_CONNECTION_STRING=${connectionString}`, `TEST_TLS_FOLDER=${path.dirname(caFile)}`],
  );
});
