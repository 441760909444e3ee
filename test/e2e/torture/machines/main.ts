// `npm run torture -- --machines` injects partial faults into three `taskmesh server` machines under load.
import { cpSync, mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { installPython } from "../../../../bench/headline/environments.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../../../../bench/measuring/interrupted.js";
import { ExitError, messageOf } from "../../../../src/tooling/exit.js";
import { exitWithUsage, numberReader, print, readFlags } from "../../../support/command-flags.js";
import { runProgram } from "../../../support/run-program.js";
import { waitFor } from "../../../support/wait-for.js";
import {
  FAULT_NAMES,
  FAULTS,
  labelOf,
  parseSelection,
  type Selection,
} from "../../deploy/servers/fault-catalogue.js";
import { KINDS } from "../../deploy/servers/journal.js";
import { MACHINE_TARGETS, PAIR_TARGETS } from "../../deploy/servers/roles.js";
import { type Load, Servers } from "../../deploy/servers/servers.js";
import { linesOf } from "./report.js";
import { stepsOf } from "./sequence.js";
import { Trial } from "./trial.js";

const LOAD: Load = { mode: "workflows", intervalMs: 500 };
const DEFAULT_MINUTES = 10;

const faultsWith = (target: string): string =>
  FAULT_NAMES.filter((name) => FAULTS[name].targets.includes(target)).join(", ");

const USAGE = `npm run torture -- --machines [options]      (requires root on Linux, nft and cc)
  --seed S
  --minutes N      start faults for this long (default: ${DEFAULT_MINUTES}, or one pass of --only)
  --only a,b:role  inject these faults in this order; the seed chooses a missing role
  --hold SECONDS   the minimum duration of a fault (default: 20)
  --logs DIR       keep the logs, the journal and the health responses
  --package DIR    test the package of another built checkout
  --announce names use this redis.announce, as in the folders of release 0.4
faults of a machine: ${faultsWith(MACHINE_TARGETS[0])}
  roles: ${MACHINE_TARGETS.join(", ")}
faults of a link: ${faultsWith(PAIR_TARGETS[0])}
  roles: ${PAIR_TARGETS.join(", ")}
faults of the mesh: ${faultsWith("")}`;

const flags = readFlags(
  {
    machines: { type: "boolean" },
    seed: { type: "string", default: String(Date.now() % 2 ** 32) },
    minutes: { type: "string" },
    only: { type: "string" },
    hold: { type: "string", default: "20" },
    logs: { type: "string" },
    package: { type: "string" },
    announce: { type: "string" },
    help: { type: "boolean", default: false },
  } as const,
  USAGE,
);
const numberFlag = numberReader(USAGE);

function selectionOf(text: string | undefined): Selection[] | undefined {
  try {
    return text?.split(",").map(parseSelection);
  } catch (error) {
    return exitWithUsage(`--only ${messageOf(error)}`, USAGE);
  }
}

/** @returns the command that runs Python with Celery and the SDK of the checkout */
async function pythonOf(checkout: string | undefined, folder: string): Promise<string[]> {
  const python = installPython();
  if (checkout === undefined) return [python];
  const target = path.join(folder, "python");
  // The build writes into its source tree.
  for (const source of ["clients/python", "proto", "LICENSE"])
    cpSync(path.join(checkout, source), path.join(folder, source), { recursive: true });
  const sdk = path.join(folder, "clients/python");
  const pip = ["-m", "pip", "install", "--no-deps", "--target", target, sdk];
  const { ok, output } = await runProgram(python, pip);
  if (!ok) throw new Error(output);
  return ["env", `PYTHONPATH=${target}`, python];
}

async function startMesh(servers: Servers): Promise<void> {
  const checkout = flags.package === undefined ? undefined : path.resolve(flags.package);
  const problem = await servers.prepare();
  if (problem !== "") throw new ExitError(`--machines ${problem}`);
  await servers.installation.install(checkout);
  const python = await pythonOf(checkout, servers.installation.folder);
  await servers.names.start();
  const settings = flags.announce === undefined ? {} : { "redis.announce": flags.announce };
  await servers.bootstrap(servers.installation.command, settings);
  servers.startApplications(LOAD, ...python);
  await waitFor("the applications work", () => servers.journal.idleSince(0).length === 0);
}

async function torture(): Promise<void> {
  const seed = numberFlag("seed", flags.seed, 0, 2 ** 32 - 1);
  const minutes = numberFlag("minutes", flags.minutes ?? String(DEFAULT_MINUTES), 0.1, 600);
  const holdMs = 1_000 * numberFlag("hold", flags.hold, 0, 600);
  const selection = selectionOf(flags.only);
  const logs = flags.logs === undefined ? undefined : path.resolve(flags.logs);
  const servers = new Servers();
  const cleanup = {
    stop: async (): Promise<void> => {
      if (logs !== undefined) await servers.saveRedisLogs(path.join(logs, "end"));
      if (logs !== undefined) await servers.saveLogs(logs);
      await servers.remove();
    },
  };
  stopOnInterrupt(cleanup);
  const failed: string[] = [];
  let count = 0;
  try {
    print(`seed ${seed}; pauses are ${KINDS.join("/")}`);
    await startMesh(servers);
    const endMs = Date.now() + minutes * 60_000;
    const isOnePass = selection !== undefined && flags.minutes === undefined;
    for (const step of stepsOf(seed, servers.hosts, selection)) {
      if (isOnePass ? count === selection.length : Date.now() > endMs) break;
      count += 1;
      const outcome = await Trial.run(servers, step, holdMs);
      for (const line of linesOf(step, outcome)) print(line);
      if (outcome.violations.length > 0) failed.push(labelOf(step));
      if (logs === undefined) continue;
      const folder = path.join(logs, `${count}-${step.fault}`);
      mkdirSync(folder, { recursive: true });
      const samples = outcome.samples.map((sample) => `${JSON.stringify(sample)}\n`);
      writeFileSync(path.join(folder, "health.jsonl"), samples.join(""));
      await servers.saveRedisLogs(folder);
      await servers.saveLogs(logs);
    }
  } finally {
    cancelStopOnInterrupt(cleanup);
    await cleanup.stop();
  }
  print(`${count} faults, ${failed.length} failed`);
  if (failed.length === 0) return;
  print(`repeat them: npm run torture -- --machines --seed ${seed} --only ${failed.join()}`);
  process.exitCode = 1;
}

if (flags.help) print(USAGE);
else await torture();
