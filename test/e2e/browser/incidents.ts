// Stages five incidents on one mesh: dead workers, a failing deploy, a stuck flow, a failing schedule, and a
// spike eight hours ago.
import { spawn } from "node:child_process";
import { once } from "node:events";
import path from "node:path";
import type { AttentionJson } from "../../../src/contract/resources/attention.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import type { MeshProcess } from "../../support/mesh-process.js";
import { type PastActivity, seedHistory } from "../../support/seed-history.js";
import { waitFor } from "../../support/wait-for.js";

export const HOUR_MS = 3_600_000;
const KINDS = ["no-worker", "new-errors", "stuck-flow", "failing-schedule"];

/** Resolves once the mesh reports the incidents. */
export async function stageIncidents(mesh: MeshProcess): Promise<void> {
  const { http } = mesh;
  await waitFor("the mesh has its latest version", () => http.supportsVersion(SUPPORTED_VERSION));
  await seedHistory(mesh.redis().url, "taskmesh", lastDay(Date.now()));
  await http.expectOk("PUT", "/queues/mail", { workerWaitMs: 1_000 });
  const submit = (length: number, type: string, queue: string): Promise<unknown> =>
    http.expectOk(
      "POST",
      "/tasks/batch",
      Array.from({ length }, () => ({ type, queue, data: {}, maxAttempts: 1 })),
    );

  const program = path.join(import.meta.dirname, "shop-application.mjs");
  const application = spawn(process.execPath, [program, `127.0.0.1:${String(mesh.ports[1])}`], {
    stdio: "ignore",
  });
  const exited = once(application, "exit");
  try {
    await waitFor("the application runs", async () =>
      (await http.workers()).some(({ id }) => id.startsWith("shop")),
    );
    await submit(12, "charge", "payments");
    const task = { type: "backup", maxAttempts: 1 };
    await http.expectOk("PUT", "/schedules/backup", { everyMs: 200, limit: 3, task });
    await waitFor(
      "the charges, backups and child are dead",
      async () => (await http.counts()).dead === 16,
    );
    await http.expectOk("PUT", "/schedules/backup", { everyMs: HOUR_MS, limit: null, task });
  } finally {
    application.kill("SIGKILL");
    await exited;
  }
  await submit(47, "send", "mail");
  await waitFor("the incidents are reported", async () => {
    const { problems } = await http.expectOk<AttentionJson>("GET", "/attention");
    return KINDS.every((kind) => problems.some((problem) => problem.kind === kind));
  });
}

/** Steady mail, and a burst of imports whose tasks have expired. */
function lastDay(nowMs: number): PastActivity[] {
  const steady = Array.from({ length: 145 }, (_, step) => {
    const count = Math.round(900 + 400 * Math.sin(step / 23) + ((step * 37) % 90));
    const atMs = nowMs - ((step + 1) * HOUR_MS) / 6;
    return { atMs, queue: "mail", type: "send", submitted: count, completed: count, runMs: 80 };
  });
  const spike = { submitted: 9_000, completed: 9_000, failed: 2_400, pending: 5_200, runMs: 900 };
  return [...steady, { atMs: nowMs - 8 * HOUR_MS, queue: "imports", type: "import-csv", ...spike }];
}
