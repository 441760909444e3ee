// `npm run torture -- --minutes N --seed S` injects random faults into a mesh of processes and reports violated
// guarantees.
import { numberReader, print, readFlags, exitWithUsage } from "../../support/command-flags.js";
import { withProgress } from "../../../src/cli/terminal/progress.js";
import { type Fault, FAULTS } from "./faults.js";
import { runHistoryCheck, HISTORY_FAULTS } from "./histories.js";
import { PROXIES } from "./proxy-front.js";
import { GROUP_FAULTS } from "./redis-faults.js";
import { torture } from "./torture.js";

/** Maximum number of violations to print. The rest are only counted. */
const MAX_SHOWN = 10;

const USAGE =
  "npm run torture -- [--minutes N] [--seed S] [--nodes 1..5] [--rate tasks/s] [--faults a,b]\n" +
  "  [--proxy nginx|tcp]: workers and clients go through a proxy that limits streams and restarts\n" +
  "npm run torture -- --histories [--minutes N] [--runs N] [--clients 1..64] [--seed S] [--nodes 1..5]\n" +
  "  [--faults a,b]: what clients were told of each task is checked for linearizability\n" +
  "both take --secured: the mesh has TLS on every connection, and tokens\n" +
  "npm run torture -- --machines --help: partial faults of three `taskmesh server` machines\n" +
  `faults, all by default: ${FAULTS.join(", ")}\n` +
  `with one of ${GROUP_FAULTS.join(", ")} Redis is a group that sentinels watch`;

const FLAGS = {
  minutes: { type: "string", default: "2" },
  seed: { type: "string" },
  nodes: { type: "string", default: "3" },
  rate: { type: "string", default: "300" },
  faults: { type: "string" },
  proxy: { type: "string" },
  histories: { type: "boolean", default: false },
  clients: { type: "string", default: "8" },
  secured: { type: "boolean", default: false },
  runs: { type: "string", default: "1" },
  help: { type: "boolean", default: false },
} as const;
const values = readFlags(FLAGS, USAGE);
const SECURED_FLAG = values.secured ? " --secured" : "";

const numberFlag = numberReader(USAGE);

function isFault(name: string): name is Fault {
  return (FAULTS as readonly string[]).includes(name);
}

function faultsOf(defaults: readonly Fault[]): readonly Fault[] {
  const faults = values.faults?.split(",") ?? defaults;
  const unknown = faults.find((name) => !isFault(name));
  if (unknown !== undefined) exitWithUsage(`--faults ${unknown}: unknown fault`, USAGE);
  return faults.filter(isFault);
}

/** Checks histories for consecutive seeds. */
async function checkHistories(): Promise<void> {
  const firstSeed = numberFlag("seed", values.seed ?? String(Date.now() % 2 ** 31), 0, 2 ** 32 - 1);
  const runs = numberFlag("runs", values.runs, 1, 10_000);
  const minutes = numberFlag("minutes", values.minutes, 0.1, 600);
  const nodes = numberFlag("nodes", values.nodes, 1, 5);
  const clients = numberFlag("clients", values.clients, 1, 64);
  const { secured } = values;
  const faults = faultsOf(HISTORY_FAULTS);
  let violationCount = 0;
  for (let run = 0; run < runs; run += 1) {
    const seed = firstSeed + run;
    const durationMs = minutes * 60_000;
    let text = "starting the mesh";
    const log = (line: string): void => void (text = line);
    const { violations, ...report } = await withProgress(
      () => ({ text, done: run, total: runs }),
      () => runHistoryCheck({ seed, durationMs, nodes, clients, secured, faults, log }),
    );
    print(`seed ${seed}: ${JSON.stringify(report)}, ${violations.length} not linearizable`);
    for (const text of violations.slice(0, MAX_SHOWN)) print(`VIOLATION ${text}`);
    if (violations.length > 0) {
      const replayFlags = `--histories --seed ${seed} --minutes ${minutes} --nodes ${nodes} --clients ${clients}`;
      print(`replay: npm run torture -- ${replayFlags} --faults ${faults.join()}${SECURED_FLAG}`);
    }
    violationCount += violations.length;
  }
  if (violationCount > 0) process.exitCode = 1;
}

if (values.help) print(USAGE);
else if (values.histories && values.proxy !== undefined)
  exitWithUsage("--histories cannot be used with --proxy", USAGE);
else if (values.histories) await checkHistories();
else {
  const seed = numberFlag(
    "seed",
    values.seed ?? String(Date.now() % 4_294_967_296),
    0,
    2 ** 32 - 1,
  );
  const nodes = numberFlag("nodes", values.nodes, 1, 5);
  const minutes = numberFlag("minutes", values.minutes, 0.1, 600);
  const rate = numberFlag("rate", values.rate, 1, 5_000);
  const faults = faultsOf(FAULTS);
  const proxy = PROXIES.find((kind) => kind === values.proxy);
  if (proxy !== values.proxy)
    exitWithUsage(`--proxy ${values.proxy}: expected nginx or tcp`, USAGE);
  if (proxy === "nginx" && (values.secured || nodes !== 3)) {
    exitWithUsage("--proxy nginx needs three nodes without --secured: use --proxy tcp", USAGE);
  }
  print(`seed ${seed}: ${nodes} nodes, ${minutes} minutes`);
  const startedAtMs = performance.now();
  const report = await torture({
    seed,
    nodes,
    durationMs: minutes * 60_000,
    perSecond: rate,
    secured: values.secured,
    proxy,
    faults,
    log: (line) => {
      print(`${((performance.now() - startedAtMs) / 1_000).toFixed(1).padStart(7)} s  ${line}`);
    },
  });
  print(JSON.stringify({ ...report, violations: report.violations.length }, undefined, 2));
  for (const { id, message } of report.violations.slice(0, MAX_SHOWN)) {
    print(`VIOLATION ${id}: ${message}`);
    for (const line of report.timeline(id)) print(`  ${line}`);
  }
  if (report.violations.length > 0) {
    const faultsFlag = values.faults === undefined ? "" : ` --faults ${values.faults}`;
    const replayFlags = `--seed ${seed} --minutes ${minutes} --nodes ${nodes} --rate ${rate}${faultsFlag}`;
    const proxyFlag = proxy === undefined ? "" : ` --proxy ${proxy}`;
    print(`replay: npm run torture -- ${replayFlags}${proxyFlag}${SECURED_FLAG}`);
    process.exitCode = 1;
  }
}
