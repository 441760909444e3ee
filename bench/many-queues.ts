// The same tasks in thousands of queues, and under as many keys of one queue.
// npm run bench -- many-queues
import { integerParser } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { type Client, connect } from "../src/sdk/client/index.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { repeatFor, WARM_UP_MS } from "./measuring/loops.js";
import { Results } from "./measuring/results.js";
import { Applications } from "./systems/applications.js";
import { NOOP_TASK } from "./systems/queue-system.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options extends OutputOptions {
  readonly tenants: number;
  readonly tasksPerTenant: number;
  readonly rounds: number;
}

const LAYOUTS = ["queues", "keys"] as const;
const BATCH = 1_000;
const SLOTS = 100;

const METHOD = `
  Each tenant has either a queue of its own or a concurrency key in one queue. The tenants take
  turns in batches of ${BATCH} no-op tasks, which one worker process with ${SLOTS} slots runs. A backlog is
  submitted before the worker starts, and its time includes that start. Otherwise the worker is
  already running. The clock stops when the last task submitted has run. The layouts alternate on one mesh, after a warm-up of ${WARM_UP_MS.mesh / 1_000} s.`;

const command = benchmark("many-queues", METHOD)
  .option("--tenants <count>", "queues or keys", integerParser("--tenants", 1, 1e5), 3_000)
  .option(
    "--tasks-per-tenant <count>",
    "tasks in each",
    integerParser("--tasks-per-tenant", 1, 1e4),
    10,
  )
  .option("--rounds <count>", "measurements of each case", integerParser("--rounds", 1, 100), 3)
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  const results = new Results("Many queues", LAYOUTS);
  const system = await Taskmesh.start({ workers: 3, concurrency: 20, redisSync: "everysec" });
  let client: Client | undefined;
  try {
    const nodes = (await system.mesh.http.workers()).map(({ address }) => address);
    const connected = (client = await connect({ nodes }));
    const runRound = async (round: number): Promise<void> => {
      for (const layout of round % 2 === 0 ? LAYOUTS : LAYOUTS.toReversed()) {
        const submit = (): Promise<string> => submitAll(connected, layout, options);
        for (const [workload, seconds] of await timeWorkloads(system, connected, submit))
          if (round >= 0) results.add(layout, workload, "submitted and run, s", seconds);
      }
    };
    await repeatFor(WARM_UP_MS.mesh, () => runRound(-1));
    for (let round = 0; round < options.rounds; round += 1) {
      print(`round ${round + 1}`);
      await runRound(round);
    }
  } finally {
    await client?.close();
    await system.stop();
  }
  results.print();
  results.write(options);
}

async function timeWorkloads(
  system: Taskmesh,
  client: Client,
  submit: () => Promise<string>,
): Promise<[workload: string, seconds: number][]> {
  const secondsUntilRun = async (lastId: string, startMs: number): Promise<number> => {
    await client.wait(lastId);
    const seconds = (performance.now() - startMs) / 1_000;
    // It counts every queue, so it would slow a measurement.
    await system.idle();
    return seconds;
  };
  const startMs = performance.now();
  const lastId = await submit();
  const worker = await Applications.start(system, 1, SLOTS);
  try {
    const backlogSeconds = await secondsUntilRun(lastId, startMs);
    const drainedMs = performance.now();
    return [
      ["a backlog", backlogSeconds],
      ["a running worker", await secondsUntilRun(await submit(), drainedMs)],
    ];
  } finally {
    await worker.stop();
  }
}

/** Returns the ID of the last task. */
async function submitAll(
  client: Client,
  layout: (typeof LAYOUTS)[number],
  { tenants, tasksPerTenant }: Options,
): Promise<string> {
  const count = tenants * tasksPerTenant;
  let lastId = "";
  for (let first = 0; first < count; first += BATCH) {
    const tasks = Array.from({ length: Math.min(BATCH, count - first) }, (_, offset) => {
      const tenant = `tenant-${(first + offset) % tenants}`;
      const place = layout === "queues" ? { queue: tenant } : { concurrencyKey: tenant };
      return { ...NOOP_TASK, requires: ["application"], ...place };
    });
    for (const { handle, error } of await client.submitMany(tasks)) {
      if (error !== undefined) throw error;
      lastId = handle.id;
    }
  }
  return lastId;
}
