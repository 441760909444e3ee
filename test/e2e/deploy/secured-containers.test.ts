// Runs compose.yaml with the deploy/compose/tls.yaml overlay. The services generate their own certificates and
// form a mesh with them.
import path from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { buildCli, cliEntry } from "../../support/built-cli.js";
import type { TaskView } from "../../support/mesh-http.js";
import { waitFor } from "../../support/wait-for.js";
import { composeServices, SERVICES, startService } from "./compose-services.js";
import { Network } from "./network.js";

const TIMEOUT_MS = 120_000;
const MOUNT = "/certificates";

const services = composeServices("compose.yaml", "deploy/compose/tls.yaml");
const network = new Network(SERVICES);
let skipReason: string;
beforeAll(async () => {
  buildCli();
  skipReason = await network.prepare();
}, TIMEOUT_MS);
afterAll(() => network.remove());

test(
  "the services of compose.yaml use TLS with generated certificates",
  async (context) => {
    if (skipReason !== "")
      context.skip(`requires root on Linux with network namespaces: ${skipReason}`);
    const folder = path.join(network.dataDirOf("certificates"), "folder");
    const script = String(services.get("certificates")?.command?.[0])
      .replaceAll(MOUNT, folder)
      .replaceAll("taskmesh ", `${process.execPath} ${cliEntry} `);

    const generated = await network.run("sh", ["-ec", script]);
    expect(generated.ok, generated.output).toBe(true);
    expect(await network.run("sh", ["-ec", script])).toEqual({ ok: true, output: "" });
    for (const name of SERVICES) {
      const service = services.get(name);
      const isSecured = service?.environment?.["TASKMESH_TLS_FOLDER"] === MOUNT;
      expect(isSecured).toBe(name !== "redis");
      startService(network, name, service, isSecured ? { TASKMESH_TLS_FOLDER: folder } : {});
    }

    const submit = (url: string, ...env: readonly string[]) => {
      const args = ["submit", "process", "hi", "--wait", "--json", "--url", url];
      return network.run("env", [...env, process.execPath, cliEntry, ...args]);
    };
    const task = await waitFor(
      "a task completes",
      async () => {
        const { ok, output } = await submit(
          "https://gateway:5000",
          `TASKMESH_TLS_FOLDER=${folder}`,
        );
        return ok && (JSON.parse(output) as TaskView);
      },
      TIMEOUT_MS,
    );
    expect(task.status).toBe("completed");
    expect((await submit("http://gateway:5000")).ok).toBe(false);
  },
  2 * TIMEOUT_MS,
);
