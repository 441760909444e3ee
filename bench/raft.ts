// Raft commit throughput and latency, compared with etcd. BENCH_ONLY, BENCH_IN_FLIGHT, BENCH_ROUNDS
// and BENCH_MS narrow the run. BENCH_PROFILE names a directory for CPU profiles.
// npm run bench -- raft
import { spawnSync } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { compile } from "./raft/compile.js";
import { type Directories, type Cluster, startEtcd, startTaskmesh } from "./raft/clusters.js";
import { VALUE_BYTES } from "./raft/sizes.js";
import type { Measurement } from "./raft/measure.js";

const IN_FLIGHT = (process.env["BENCH_IN_FLIGHT"] ?? "1,64,256").split(",").map(Number);
const ROUNDS = Number(process.env["BENCH_ROUNDS"] ?? 3);
const MEASURE_MS = Number(process.env["BENCH_MS"] ?? 2_000);
/** Precedes every measurement of every system, because V8 takes seconds to optimize hot code. */
const WARM_UP_MS = 5_000;

const CLUSTERS = {
  "taskmesh, in the leader": (directories: Directories) => startTaskmesh(directories, "leader"),
  "taskmesh, client stream": (directories: Directories) => startTaskmesh(directories, "client"),
  etcd: startEtcd,
} satisfies Record<string, (directories: Directories) => Promise<Cluster>>;
type ClusterName = keyof typeof CLUSTERS;

const LEGEND = `
Each side: three processes on this machine, each syncing its own folder with fdatasync; a value of
${VALUE_BYTES} B counts once it is committed, and applied on the leader. Each measurement follows
${WARM_UP_MS / 1_000} s of the same load.
- in the leader: proposed in the leader's process; entries travel over gRPC; the state machine only counts.
- client stream: the same, from a process of its own over one gRPC stream.
- etcd: one gRPC call of KV.Put per value, all on one connection to the leader, from a process of its
  own; its state machine is its multi-version store. Every write uses the same key.
`;

function printLine(text: string): void {
  process.stdout.write(`${text}\n`);
}

const results: (Measurement & { name: ClusterName; inFlight: number })[] = [];

const versionCheck = spawnSync("etcd", ["--version"], { encoding: "utf8" });
const version =
  versionCheck.error === undefined
    ? /etcd Version: (\S+)/.exec(versionCheck.stdout)?.[1]
    : undefined;
/** Runs only the systems whose names contain this text. */
const only = process.env["BENCH_ONLY"] ?? "";
const names = (Object.keys(CLUSTERS) as ClusterName[]).filter(
  (name) => name.includes(only) && (name !== "etcd" || version !== undefined),
);
const programs = compile(
  ["member", "client", "etcd-client"].map((name) => `bench/raft/${name}.ts`),
);
try {
  for (let round = 1; round <= ROUNDS; round += 1) {
    for (const name of names) await run(name, round);
  }
} finally {
  await rm(programs, { recursive: true, force: true });
}
printSummary();

async function run(name: ClusterName, round: number): Promise<void> {
  const parent = process.env["TASKMESH_DATA"] ?? tmpdir();
  const data = await mkdtemp(path.join(parent, "taskmesh-bench-data-"));
  const cluster = await CLUSTERS[name]({ programs, data });
  try {
    for (const inFlight of IN_FLIGHT) {
      const load = {
        inFlight,
        warmUpMs: WARM_UP_MS,
        measureMs: MEASURE_MS,
        valueBytes: VALUE_BYTES,
      };
      const measurement = await cluster.measure(load);
      printLine(`round ${round}  ${name.padEnd(24)} ${formatResult(inFlight, measurement)}`);
      results.push({ ...measurement, name, inFlight });
    }
  } finally {
    await cluster.stop();
    await rm(data, { recursive: true, force: true });
  }
}

/** The round with the median throughput. */
function medianOf(name: ClusterName, inFlight: number): Measurement | undefined {
  const rounds = results.filter((one) => one.name === name && one.inFlight === inFlight);
  return rounds.toSorted((a, b) => b.perSecond - a.perSecond)[Math.floor(rounds.length / 2)];
}

function formatResult(inFlight: number, { perSecond, p50Ms, p99Ms }: Measurement): string {
  const cells = [
    `${inFlight} in flight`.padStart(14),
    `${Math.round(perSecond)}/s`.padStart(10),
    `p50 ${p50Ms.toFixed(2)} ms`.padStart(14),
    `p99 ${p99Ms.toFixed(2)} ms`.padStart(15),
  ];
  return cells.join("");
}

function printSummary(): void {
  printLine(`\nMedian of ${ROUNDS} rounds of ${MEASURE_MS / 1_000} s each, interleaved:`);
  for (const inFlight of IN_FLIGHT) {
    const etcd = medianOf("etcd", inFlight);
    for (const name of names) {
      const measurement = medianOf(name, inFlight);
      if (measurement === undefined) continue;
      const ratio =
        etcd === undefined ? "" : `${(measurement.perSecond / etcd.perSecond).toFixed(2)} × etcd`;
      printLine(`${name.padEnd(24)}${formatResult(inFlight, measurement)}${ratio.padStart(16)}`);
    }
  }
  printLine(LEGEND);
  printLine(
    version === undefined ? "etcd was not found on PATH: no comparison." : `etcd ${version}`,
  );
}
