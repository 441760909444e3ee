// Stores how long each test file computes and waits. Unlike its duration, these depend little on what else is running.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { cpuMsOf } from "../../../bench/measuring/cpu-time.js";

export type FileTimes = readonly [cpuSeconds: number, waitSeconds: number];

const TEST_ROOT = path.resolve(import.meta.dirname, "../..");
const STORE = path.join(import.meta.dirname, "file-times.json");
/** A shorter file is not stored, unless it is an end-to-end test. */
const MIN_STORED_SECONDS = 3;
const DEFAULT_TIMES: FileTimes = [0.7, 0.3];
const DEFAULT_END_TO_END_TIMES: FileTimes = [18, 7];
const SAMPLE_INTERVAL_MS = 500;

const readStore = () =>
  new Map(Object.entries(JSON.parse(readFileSync(STORE, "utf8")) as Record<string, FileTimes>));
const timesByName = readStore();

const nameOf = (file: string): string => path.relative(TEST_ROOT, file).replaceAll(path.sep, "/");

const isEndToEnd = (file: string): boolean => nameOf(file).startsWith("e2e/");

export function timesOf(file: string): FileTimes {
  return (
    timesByName.get(nameOf(file)) ?? (isEndToEnd(file) ? DEFAULT_END_TO_END_TIMES : DEFAULT_TIMES)
  );
}

export function totalSecondsOf(file: string): number {
  const [cpuSeconds, waitSeconds] = timesOf(file);
  return cpuSeconds + waitSeconds;
}

/** Samples a worker and its descendants, on Linux. The returned function stores the file's times. */
export function recordTimes(file: string, workerPid: number): () => void {
  // The highest figure of each process is kept, because a killed process passes nothing to its parent.
  const cpuMsByPid = new Map<number, number>();
  let sampledAtMs = performance.now();
  let waitMs = 0;
  const sample = (): number => {
    const processes = processTree(workerPid);
    for (const { pid, cpuMs } of processes) cpuMsByPid.set(pid, cpuMs);
    if (!processes.some(({ isRunnable }) => isRunnable)) waitMs += performance.now() - sampledAtMs;
    sampledAtMs = performance.now();
    return [...cpuMsByPid.values()].reduce((sum, cpuMs) => sum + cpuMs, 0) / 1_000;
  };
  const cpuBefore = sample();
  const timer = setInterval(sample, SAMPLE_INTERVAL_MS);
  return () => {
    clearInterval(timer);
    const times: FileTimes = [Math.floor(sample() - cpuBefore) + 1, Math.round(waitMs / 1_000)];
    const stored = readStore();
    if (times[0] + times[1] < MIN_STORED_SECONDS && !isEndToEnd(file)) stored.delete(nameOf(file));
    else stored.set(nameOf(file), times);
    const lines = [...stored].map(([name, pair]) => `  "${name}": [${pair.join(", ")}]`);
    writeFileSync(STORE, `{\n${lines.sort().join(",\n")}\n}\n`);
  };
}

interface ProcessSample {
  readonly pid: number;
  readonly parent: number;
  readonly isRunnable: boolean;
  readonly cpuMs: number;
}

let latest: { atMs: number; processes: ProcessSample[] } | undefined;

function processTree(root: number): ProcessSample[] {
  // The files that are running share one scan.
  if (latest === undefined || performance.now() - latest.atMs > SAMPLE_INTERVAL_MS) {
    const pids = readdirSync("/proc").map(Number).filter(Number.isInteger);
    latest = { atMs: performance.now(), processes: pids.flatMap(readProcess) };
  }
  const tree = readProcess(root);
  for (const { pid } of tree) tree.push(...latest.processes.filter(({ parent }) => parent === pid));
  return tree;
}

/** Empty if the process has exited. */
function readProcess(pid: number): ProcessSample[] {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    return [
      { pid, parent: Number(fields[1]), isRunnable: fields[0] === "R", cpuMs: cpuMsOf(stat) },
    ];
  } catch {
    return [];
  }
}
