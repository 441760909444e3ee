// Measures three `taskmesh server` machines with a backlog: idle memory, stability under load, the cost of a rolling
// restart, and the pause that each fault causes.
import { setTimeout as sleep } from "node:timers/promises";
import { ExitError } from "../../src/tooling/exit.js";
import { isPartial } from "../../test/e2e/deploy/servers/fault-catalogue.js";
import { Servers } from "../../test/e2e/deploy/servers/servers.js";
import { installPython } from "../headline/environments.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { combinedMemory } from "../measuring/process-memory.js";
import { Results } from "../measuring/results.js";
import { type FaultCase, measurePause, type Report } from "./machine-pauses.js";
import { measureBusyHost, measureFlood, measureRollingRestart } from "./machine-stability.js";

const HOSTS = ["n1", "n2", "n3"];
const WARM_UP_MS = 40_000;
const SYSTEM = "taskmesh";

export async function measureMachines(
  rounds: number,
  cases: readonly FaultCase[],
): Promise<Results> {
  const results = new Results("Lost and faulty machines", [SYSTEM]);
  const report: Report = (...row) => results.add(SYSTEM, ...row);
  const python = installPython();
  const servers = new Servers();
  const cleanup = { stop: () => servers.remove() };
  stopOnInterrupt(cleanup);
  try {
    const problem = await servers.prepare();
    if (problem !== "") throw new ExitError(`--machines ${problem}`);
    await servers.installation.install();
    await servers.names.start();
    await servers.init(HOSTS);
    for (const host of HOSTS) {
      servers.provision(host);
      servers.start(host);
    }
    await servers.waitUntilReady();
    await servers.asAdmin("queue", "pause", "backlog");
    await sleep(WARM_UP_MS);
    for (const host of HOSTS)
      report("idle machine", "memory, MB", combinedMemory(servers.pidsOf(host)));

    servers.startApplications({ mode: "plain", intervalMs: 50 }, python);
    await sleep(WARM_UP_MS);
    await measureFlood(servers, report);
    await measureBusyHost(servers, report);
    await measureRollingRestart(servers, report);

    const measureAll = async (selected: readonly FaultCase[]): Promise<void> => {
      for (let round = 0; round < rounds; round += 1)
        for (const one of selected) await measurePause(servers, one, round, report);
    };
    await measureAll(cases.filter((one) => !isPartial(one)));
    // These disks are in memory, so everything else is measured before.
    for (const host of HOSTS) {
      await servers.network.stop(host);
      await servers.disks.attach(host);
      servers.start(host);
      await servers.waitUntilReady();
    }
    await measureAll(cases.filter(isPartial));
    return results;
  } finally {
    cancelStopOnInterrupt(cleanup);
    await cleanup.stop();
  }
}
