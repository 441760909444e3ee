// Measures how long each application pauses during a fault of the machines, and after it.
import { setTimeout as sleep } from "node:timers/promises";
import { printError } from "../../src/cli/terminal/output.js";
import {
  FAULT_NAMES,
  FAULTS,
  labelOf,
  type MachineFault,
  type Selection,
} from "../../test/e2e/deploy/servers/fault-catalogue.js";
import { KINDS } from "../../test/e2e/deploy/servers/journal.js";
import { place } from "../../test/e2e/deploy/servers/roles.js";
import type { Servers } from "../../test/e2e/deploy/servers/servers.js";
import { Prng } from "../../test/simulation/raft/prng.js";
import { waitFor } from "../../test/support/wait-for.js";

/** Sentinel is slower to repeat a failover that has just happened. */
const SETTLE_MS = 10_000;
/** A pause of this length means that work did not resume before the heal. */
const FAULT_MS = 20_000;
const TOTAL_OUTAGE_MS = 43_000;
const RESUME_LIMIT_MS = 150_000;

export type Report = (workload: string, metric: string, value: number) => void;
export type FaultCase = Required<Selection>;

/** By default, a fault hits the machine that has both roles, or the link between the two roles. */
export function faultCases(
  selection: readonly Selection[] = FAULT_NAMES.map((fault) => ({ fault })),
): FaultCase[] {
  return selection.map(({ fault, target }) => {
    const worst = ["both", "leader-primary"].find((one) => FAULTS[fault].targets.includes(one));
    return { fault, target: target ?? worst ?? "" };
  });
}

export async function measurePause(
  servers: Servers,
  faultCase: FaultCase,
  round: number,
  report: Report,
): Promise<void> {
  const { journal } = servers;
  const fault: MachineFault = FAULTS[faultCase.fault];
  const workload = labelOf(faultCase);
  printError(`round ${round + 1}: ${workload}`);
  await sleep(SETTLE_MS);
  const { machines } = await place(servers, faultCase.target, new Prng(round));
  const placedAtMs = Date.now();
  await waitFor("work continues", () => journal.idleSince(placedAtMs).length === 0);

  const startedAtMs = Date.now();
  const heal = await fault.inject(servers, ...machines);
  await sleep(fault.isTotal ? TOTAL_OUTAGE_MS : FAULT_MS);
  const healedAtMs = Date.now();
  await heal();
  servers.startExited();
  await waitFor("work resumes", () => journal.idleSince(healedAtMs).length === 0, RESUME_LIMIT_MS);

  for (const kind of KINDS) {
    // A task that was assigned before the outage could finish without the mesh, so only a new one counts.
    if (fault.isTotal)
      report(
        workload,
        `${kind} resumes after, s`,
        journal.resumedAfterMs(kind, healedAtMs) / 1_000,
      );
    else
      report(
        workload,
        `${kind} pause, s`,
        journal.longestPauseMs(kind, startedAtMs, healedAtMs) / 1_000,
      );
  }
  await servers.waitUntilReady();
  report(workload, "failed calls", journal.failedSince(startedAtMs).length);
}
