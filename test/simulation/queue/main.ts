// The command line of the queue simulation.
import { exitWithUsage, print, readFlags } from "../../support/command-flags.js";
import { branchCounts, Coverage } from "./coverage.js";
import { startDatabases } from "./lockstep-redis.js";
import { simulate } from "./simulation.js";
import { formatTrace, generateTrace, parseTrace, shrink, type Trace } from "./trace.js";

const USAGE = `usage: npm run simulate:queue -- [options]
  --from N         the first seed (default: random)
  --seeds N        how many to run (default: 100, or no limit with --minutes)
  --minutes N      stop after this long
  --replay TRACE   run this seed or trace instead; can be repeated
  --verbose        print every step, fault and log entry
  --bail           stop at the first failure
  --no-shrink      do not shrink failures
  --coverage       print how often each branch of the leader and each feature was reached, and by which seed
  --json           end with those counts and each run's digest`;
const REPORT_EVERY_MS = 60_000;

const [text, flag] = [{ type: "string" }, { type: "boolean" }] as const;
const flags = readFlags(
  {
    from: text,
    seeds: text,
    minutes: text,
    replay: { ...text, multiple: true },
    verbose: flag,
    bail: flag,
    "no-shrink": flag,
    coverage: flag,
    json: flag,
  },
  USAGE,
);
const firstSeed = Number(flags.from ?? Math.floor(Math.random() * 1e9));
const seedCount = Number(flags.seeds ?? (flags.minutes === undefined ? 100 : Infinity));
let durationMs = Number(flags.minutes ?? Infinity) * 60_000;
if (Number.isNaN(firstSeed + seedCount + durationMs))
  exitWithUsage("--from, --seeds and --minutes take numbers", USAGE);
for (const trace of flags.replay ?? [])
  if (!/^\d+( \w+:\d+)*$/.test(trace))
    exitWithUsage(`--replay takes a seed or "SEED ACTION:SEED ...", not "${trace}"`, USAGE);

// Most errors are expected, and capturing their stacks is slow.
if (!flags.verbose) Error.stackTraceLimit = 0;
const databases = await startDatabases();
// The run in progress still needs Redis, so a signal only prevents the next one.
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => (durationMs = 0));
const startMs = performance.now();
const totals = { failures: 0, operations: 0, entries: 0, ms: 0 };
const digests: string[] = [];
const coverage = new Coverage();
/** The seed of the shortest run that reached each branch or feature. */
const shortestRuns = new Map<string, { seed: number; entries: number }>();
const allCounts = (): Record<string, number> =>
  flags.coverage ? { ...branchCounts(), ...coverage.counts } : {};

function* generatedTraces(): Generator<Trace> {
  for (let done = 0; done < seedCount && performance.now() - startMs < durationMs; done += 1)
    yield generateTrace(firstSeed + done);
}

function printTotals(): void {
  const { failures, operations, entries, ms } = totals;
  const rate = Math.round((1_000 * operations) / ms);
  print(
    `${digests.length} runs, ${failures} failed, ${entries} log entries, ${operations} operations, ${rate} operations/s`,
  );
}

let reportedMs = 0;
for (const trace of flags.replay?.map(parseTrace) ?? generatedTraces()) {
  const countsBefore = allCounts();
  const runStartMs = performance.now();
  const { violation, ...result } = await simulate(
    trace,
    databases,
    flags.verbose ? print : undefined,
  );
  totals.ms += performance.now() - runStartMs;
  totals.operations += result.operations;
  totals.entries += result.entries;
  digests.push(result.digest);
  for (const [feature, times] of Object.entries(result.coverage.counts))
    coverage.count(feature, times);
  for (const [name, count] of Object.entries(allCounts()))
    if (
      count > (countsBefore[name] ?? 0) &&
      result.entries < (shortestRuns.get(name)?.entries ?? Infinity)
    )
      shortestRuns.set(name, { seed: trace.seed, entries: result.entries });
  if (violation !== undefined) {
    totals.failures += 1;
    print(`seed ${trace.seed} failed: ${violation.message}`);
    if (!flags["no-shrink"] && !flags.verbose) {
      const shortest = await shrink(
        trace,
        async (one) => (await simulate(one, databases)).violation?.rule === violation.rule,
      );
      print(`  npm run simulate:queue -- --verbose --replay "${formatTrace(shortest)}"`);
    }
    if (flags.bail) break;
  }
  if (totals.ms - reportedMs >= REPORT_EVERY_MS) {
    reportedMs = totals.ms;
    printTotals();
  }
}
printTotals();
for (const [name, count] of Object.entries(allCounts()))
  print(`${count}\t${shortestRuns.get(name)?.seed ?? "-"}\t${name}`);
if (flags.json)
  print(JSON.stringify({ digests, features: coverage.counts, branches: branchCounts() }));
await databases.stop();
process.exitCode = totals.failures === 0 ? 0 : 1;
