// What the processes of a mesh take of memory and disk: at rest, with tasks that wait, and when those have
// ended. npm run bench -- memory
import { setTimeout as pause } from "node:timers/promises";
import { integer } from "../src/cli/context.js";
import { print } from "../src/cli/terminal/output.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { wholeNumbers } from "./measuring/number-list.js";
import { diskMegabytes, memoryOf, requireProc } from "./measuring/process-memory.js";
import { Results } from "./measuring/results.js";
import { Taskmesh } from "./systems/taskmesh.js";
import { submitInBatches } from "./systems/workloads.js";

interface Options extends OutputOptions {
  readonly backlogs: readonly number[];
  readonly nodes: number;
}

/** Collectors of garbage need it to give back what they can. */
const REST_MS = 10_000;

const command = benchmark(
  "memory",
  "Memory and disk of a mesh, in MB, as a backlog grows and goes.",
)
  .option(
    "--backlogs <list>",
    "tasks that wait, one after the other",
    wholeNumbers("--backlogs", 1, 1e7),
    [10_000, 100_000, 1_000_000],
  )
  .option("--nodes <count>", "nodes of the mesh", integer("--nodes", 1, 50), 3)
  .action(measure);
await run(command);

async function measure(options: Options): Promise<void> {
  requireProc();
  const results = new Results("Memory and disk", ["taskmesh"]);
  const system = await Taskmesh.start({
    workers: options.nodes,
    concurrency: 50,
    redisSync: "everysec",
  });
  const look = async (work: string) => {
    await pause(REST_MS);
    print(work);
    for (const { name, megabytes } of memoryOf(await system.parts())) {
      results.add(system.name, work, `${name}, MB`, megabytes);
    }
    results.add(system.name, work, "disk of all nodes, MB", diskMegabytes(system.mesh.dataDir));
  };
  try {
    await look("at rest");
    const release = await system.holdSlots();
    let waiting = 0;
    for (const backlog of options.backlogs.toSorted((a, b) => a - b)) {
      await submitInBatches(system, backlog - waiting);
      waiting = backlog;
      await look(`${backlog.toLocaleString("en")} tasks wait`);
    }
    await release();
    await system.idle();
    await look("all have ended");
  } finally {
    await system.stop();
  }
  results.print();
  results.write(options);
}
