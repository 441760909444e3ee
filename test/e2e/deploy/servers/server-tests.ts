// The hooks and checks of a test file that runs applications on machines from `init`.
import { afterAll, beforeAll, beforeEach, expect } from "vitest";
import { PythonPackage } from "../../languages/python-package.js";
import { Servers } from "./servers.js";

export const TIMEOUT_MS = 600_000;
export const POLL = { timeout: 120_000, interval: 250 };

/** Call at the top level of a test file. */
export function serverTests(skipReason = "") {
  const python = new PythonPackage();
  const servers = new Servers();
  let startedAtMs: number;

  beforeAll(async () => {
    skipReason ||= await servers.prepare();
    if (skipReason === "") await servers.installation.install();
  }, TIMEOUT_MS);
  afterAll(() => servers.remove());
  beforeEach((context) => {
    if (skipReason !== "") context.skip(skipReason);
    python.skipIfMissing(context);
    startedAtMs = Date.now();
    context.onTestFailed(() => {
      for (const name of servers.network.processNames)
        process.stderr.write([name, ...servers.logOf(name).slice(-40), ""].join("\n"));
    });
  });

  const startApplications = () =>
    servers.startApplications({ mode: "workflows", intervalMs: 2_000 }, python.interpreter);
  const waitForNewWork = async () => {
    const nowMs = Date.now();
    await expect.poll(() => servers.journal.idleSince(nowMs), POLL).toEqual([]);
  };
  const expectNothingLost = async () => {
    await waitForNewWork();
    const nowMs = Date.now();
    await expect.poll(() => servers.journal.unfinished(nowMs), POLL).toEqual([]);
  };
  const expectFullService = async () => {
    await expectNothingLost();
    const failed = servers.journal.failedSince(startedAtMs);
    expect(failed.filter(({ sentAtMs }) => sentAtMs >= startedAtMs)).toEqual([]);
  };
  return { servers, startApplications, waitForNewWork, expectNothingLost, expectFullService };
}
