// The cost and fairness of concurrency keys: throughput with many keys, the wait of a new key behind the
// backlog of another, and peak node memory. npm run bench -- keys
import { setTimeout as sleep } from "node:timers/promises";
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { type Client, connect } from "../src/sdk/client/index.js";
import { waitFor } from "../test/support/wait-for.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { requireProc, residentMemory } from "./measuring/process-memory.js";
import { repeatFor, WARM_UP_MS } from "./measuring/loops.js";
import { Results } from "./measuring/results.js";
import { NOOP_TASK, QUEUE } from "./systems/queue-system.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options extends OutputOptions {
  readonly keys: number;
  readonly tasksPerKey: number;
  readonly ordered?: boolean;
  readonly settings: number;
  readonly rate?: number;
  readonly backlog: number;
  readonly rounds: number;
}

interface Harness {
  readonly system: Taskmesh;
  readonly client: Client;
  readonly results: Results;
}

type Submission = Parameters<Client["submitMany"]>[0][number];

const WITH_KEYS = "keys";
const WITHOUT_KEYS = "no keys";
const WITH_SETTINGS = "keys with settings";
const BATCH = 1_000;
const PRODUCERS = 4;
const SETTINGS_IN_FLIGHT = 200;
const WARM_UP_TASKS = 10_000;
const KEY_CONCURRENCY = 10;
/** Long enough that the backlog hardly shrinks while it is measured. */
const BACKLOG_TASK = { type: "sleep", data: { ms: 250 }, concurrencyKey: "large" };
const TIMEOUT_MS = 60_000;

const METHOD = `
  For throughput, no-op tasks fill a paused queue, and the nodes then drain it. Tasks with keys and
  a per-key limit take turns with tasks without keys, on one mesh and after a warm-up of
  ${WARM_UP_MS.mesh / 1_000} s. With --settings, that many keys get their own concurrency and weight,
  and tasks of those keys take turns with tasks of other keys.

  For fairness, one key has a backlog of ${BACKLOG_TASK.data.ms} ms tasks on the same mesh. The wait
  of a task with a new key is timed from its submission, with a per-key limit. Without a limit, it
  is timed from resuming the queue, before and after a leadership transfer. Each wait includes the
  commit of the request that lets the task start. The nodes' peak memory is reported too. Requires
  Linux.`;

const command = benchmark("keys", METHOD)
  .option(
    "--keys <count>",
    "keys for throughput; 0 skips it",
    integerParser("--keys", 0, 1e7),
    100_000,
  )
  .option("--tasks-per-key <count>", "tasks per key", integerParser("--tasks-per-key", 1, 1e6), 1)
  .option("--ordered", `use ordered keys instead of a concurrency of ${KEY_CONCURRENCY} per key`)
  .option(
    "--settings <count>",
    "keys with their own settings",
    integerParser("--settings", 0, 5e5),
    0,
  )
  .option(
    "--rate <count>",
    "also gives those keys this rate per second",
    integerParser("--rate", 1, 1e6),
  )
  .option(
    "--backlog <count>",
    "tasks ahead of a new key; 0 skips it",
    integerParser("--backlog", 0, 1e7),
    1_000_000,
  )
  .option("--rounds <count>", "measurements of each case", integerParser("--rounds", 1, 100), 3)
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  requireProc();
  const results = new Results("Concurrency keys", casesOf(options));
  const system = await Taskmesh.start({ workers: 3, concurrency: 50, redisSync: "everysec" });
  let client: Client | undefined;
  try {
    const nodes = (await system.mesh.http.workers()).map(({ address }) => address);
    client = await connect({ nodes, timeoutMs: TIMEOUT_MS });
    if (options.keys > 0) await measureThroughput({ system, client, results }, options);
    // Fairness is measured last, so that its backlog never has to drain.
    if (options.backlog > 0) await measureFairness({ system, client, results }, options);
  } finally {
    await client?.close();
    await system.stop();
  }
  results.print();
  results.write(options);
}

async function measureThroughput(harness: Harness, options: Options): Promise<void> {
  const { system, client, results } = harness;
  const { keys, tasksPerKey, rounds } = options;
  const tasks = keys * tasksPerKey;
  const workload = `${tasks.toLocaleString("en")} tasks, ${keys.toLocaleString("en")} keys`;
  const fillAndDrain = async (name: string, count: number) => {
    await client.queues.limit(QUEUE, {
      perKey: name === WITHOUT_KEYS ? null : keyLimitOf(options),
    });
    const startMs = performance.now();
    await fill(harness, count, (index) =>
      name === WITHOUT_KEYS
        ? NOOP_TASK
        : { ...NOOP_TASK, concurrencyKey: keyAt(name, index % keys) },
    );
    const filledMs = performance.now();
    await system.resume();
    await system.idle();
    const endMs = performance.now();
    return { drainMs: endMs - filledMs, totalMs: endMs - startMs };
  };
  await limitKeys(client, options);
  await repeatFor(WARM_UP_MS.mesh, async () => {
    for (const name of casesOf(options)) await fillAndDrain(name, Math.min(tasks, WARM_UP_TASKS));
  });
  for (let round = 0; round < rounds; round += 1) {
    print(`${workload}: round ${round + 1}`);
    for (const name of round % 2 === 0 ? casesOf(options) : casesOf(options).reverse()) {
      const { drainMs, totalMs } = await fillAndDrain(name, tasks);
      results.add(name, workload, "drained per s", (1_000 * tasks) / drainMs);
      results.add(name, workload, "submitted and drained per s", (1_000 * tasks) / totalMs);
    }
  }
  recordMemory(harness, workload);
}

/** Each wait is timed from just before the request that lets the new task start, so it includes that commit. */
async function measureFairness(harness: Harness, options: Options): Promise<void> {
  const { system, client, results } = harness;
  const workload = `a new key behind ${options.backlog.toLocaleString("en")} tasks`;
  print(workload);
  await fill(harness, options.backlog, () => BACKLOG_TASK);
  let probes = 0;
  const submit = () =>
    client.submit(
      BACKLOG_TASK.type,
      { ms: 0 },
      { queue: QUEUE, concurrencyKey: `new-${probes++}` },
    );
  const record = async (metric: string, id: string, fromMs: number): Promise<void> => {
    const { startedAt } = await client.wait(id, { timeoutMs: TIMEOUT_MS });
    if (startedAt === null) throw new Error(`task ${id} finished without starting`);
    results.add(WITH_KEYS, workload, `${metric}, ms`, startedAt.getTime() - fromMs);
    await system.pause();
    await waitFor("every slot is free", async () => (await system.running()) === 0);
  };
  for (let round = 0; round < options.rounds; round += 1) {
    await client.queues.limit(QUEUE, { perKey: keyLimitOf(options) });
    await system.resume();
    const submittedMs = Date.now();
    await record("submit to start, with a limit", (await submit()).id, submittedMs);

    await client.queues.limit(QUEUE, { perKey: null });
    for (const transfersLeadership of [false, true]) {
      const { id } = await submit();
      if (transfersLeadership) {
        await system.mesh.http.expectOk("POST", "/cluster/transfer", {});
        await system.mesh.waitUntilHealthy();
      }
      const resumedMs = Date.now();
      await system.resume();
      await record(
        transfersLeadership ? "resume to start, new leader" : "resume to start",
        id,
        resumedMs,
      );
    }
  }
  recordMemory(harness, workload);
}

function casesOf({ settings }: Options): string[] {
  return settings > 0 ? [WITH_SETTINGS, WITH_KEYS] : [WITH_KEYS, WITHOUT_KEYS];
}

function keyAt(name: string, index: number): string {
  return `${name === WITH_SETTINGS ? "custom" : "tenant"}-${index}`;
}

async function limitKeys(client: Client, { settings, rate: count }: Options): Promise<void> {
  const rate = count === undefined ? undefined : { count, perMs: 1_000 };
  const startMs = performance.now();
  let next = 0;
  const limitNext = async (): Promise<void> => {
    while (next < settings) {
      const index = next++;
      const limits = { queue: QUEUE, concurrency: 30, weight: 1 + (index % 4), rate };
      await client.keys.limit(keyAt(WITH_SETTINGS, index), limits);
    }
  };
  await Promise.all(Array.from({ length: SETTINGS_IN_FLIGHT }, limitNext));
  const seconds = (performance.now() - startMs) / 1_000;
  if (settings > 0) print(`${settings} keys got their settings in ${seconds.toFixed(1)} s`);
}

function keyLimitOf({ ordered }: Options): { ordered: true } | { concurrency: number } {
  return ordered === true ? { ordered } : { concurrency: KEY_CONCURRENCY };
}

/** Pauses the empty queue and submits tasks, so that all of them wait at once. */
async function fill(
  { system, client }: Harness,
  count: number,
  taskAt: (index: number) => Submission,
): Promise<void> {
  await system.pause();
  let next = 0;
  const produce = async (): Promise<void> => {
    while (next < count) {
      const length = Math.min(BATCH, count - next);
      await submitAll(
        client,
        Array.from({ length }, () => ({ ...taskAt(next++), queue: QUEUE })),
      );
    }
  };
  await Promise.all(Array.from({ length: PRODUCERS }, produce));
  const isStored = async (): Promise<boolean> =>
    ((await client.queues.get(QUEUE)).counts?.pending ?? 0) >= count;
  await waitFor("Redis has every task", isStored, TIMEOUT_MS);
}

async function submitAll(client: Client, tasks: readonly Submission[]): Promise<void> {
  const errors = (await client.submitMany(tasks)).map(({ error }) => error);
  const error = errors.find((one) => one !== undefined);
  if (error === undefined) return;
  if (error.code !== "overloaded") throw error;
  await sleep(error.retryAfterMs);
  await submitAll(
    client,
    tasks.filter((_, index) => errors[index] !== undefined),
  );
}

function recordMemory({ system: { mesh }, results }: Harness, workload: string): void {
  const peaks = mesh.nodeIds.map((id) => residentMemory(mesh.nodePid(id)).peak);
  results.add(WITH_KEYS, workload, "peak node memory so far, MB", Math.max(...peaks));
}
