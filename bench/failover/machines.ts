// Measures three `taskmesh server` machines with a backlog: idle memory, Redis failovers during a flood, and the
// pause when the machine with the leader and the Redis primary is lost.
import { setTimeout as sleep } from "node:timers/promises";
import { ExitError } from "../../src/cli/exit.js";
import { type JournalEntry, KINDS, Servers } from "../../test/e2e/deploy/servers/servers.js";
import { installPython } from "../headline/environments.js";
import { combinedMemory } from "../measuring/process-memory.js";
import { Results } from "../measuring/results.js";

const HOSTS = ["n1", "n2", "n3"];
const BACKLOG = 100_000;
const WARM_UP_MS = 40_000;
const OBSERVATION_MS = 10_000;
const SYSTEM = "taskmesh";

export async function measureMachines(rounds: number): Promise<Results> {
  const results = new Results("Lost machines", [SYSTEM]);
  const python = installPython();
  const servers = new Servers();
  const { network } = servers;
  try {
    const problem = await network.prepare();
    if (problem !== "") throw new ExitError(`--machines requires root on Linux: ${problem}`);
    await servers.installPackage();
    await servers.init(HOSTS);
    for (const host of HOSTS) {
      servers.provision(host);
      servers.start(host);
    }
    await servers.waitUntilTolerant();
    await servers.asAdmin("queue", "pause", "backlog");
    await sleep(WARM_UP_MS);
    for (const host of HOSTS)
      results.add(SYSTEM, "idle machine", "memory, MB", combinedMemory(servers.pidsOf(host)));

    servers.startApplications("plain", python);
    await sleep(WARM_UP_MS);
    const epoch = async (): Promise<number> =>
      Number((await servers.sentinelState("n1"))["config-epoch"]);
    const epochBefore = await epoch();
    await servers.runApplication("flood", String(BACKLOG));
    await servers.waitUntilTolerant();
    results.add(
      SYSTEM,
      `flood of ${BACKLOG} tasks`,
      "Redis failovers",
      (await epoch()) - epochBefore,
    );

    const start = (host: string): void => servers.start(host);
    const faults = [
      ["killed", (host: string) => servers.kill(host), start],
      [
        "packets dropped",
        (host: string) => network.disconnect(host),
        (host: string) => network.reconnect(host),
      ],
      ["stopped", (host: string) => network.stop(host), start],
    ] as const;
    for (let round = 0; round < rounds; round += 1) {
      for (const [name, lose, restore] of faults) {
        const host = await servers.concentrate();
        await sleep(OBSERVATION_MS);
        const firstEntry = servers.journal().length;
        await lose(host);
        await sleep(OBSERVATION_MS);
        const entries = servers.journal().slice(firstEntry);
        for (const kind of KINDS) {
          results.add(SYSTEM, name, `${kind} pause, s`, longestPauseMs(entries, kind) / 1_000);
        }
        results.add(
          SYSTEM,
          name,
          "failed calls",
          entries.filter(({ event }) => event === "failed").length,
        );
        await restore(host);
        await servers.waitUntilTolerant();
      }
    }
    return results;
  } finally {
    await servers.remove();
  }
}

/** The longest time in which no task finished, during the observation that has just ended. */
function longestPauseMs(entries: readonly JournalEntry[], kind: string): number {
  const finished = entries.filter((entry) => entry.kind === kind && entry.event === "finished");
  const nowMs = Date.now();
  const startMs = Math.min(nowMs - OBSERVATION_MS, finished[0]?.atMs ?? nowMs);
  const timesMs = [...finished.map(({ atMs }) => atMs), nowMs];
  return Math.max(...timesMs.map((atMs, at) => atMs - (timesMs[at - 1] ?? startMs)));
}
