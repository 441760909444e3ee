// CPU time compared with a minimal implementation of the same path, called the floor. It has HTTP, three synced
// logs, gRPC streams, a handler and Redis, but no elections, leases, keys, lists or events. npm run bench --
// floor
import { Floor } from "./floor/system.js";
import { run } from "./measuring/command.js";
import { withTaskOptions, benchmarkWithSettings, type WorkloadOptions } from "./systems/options.js";
import type { MeasuredSystem } from "./systems/queue-system.js";
import { Taskmesh } from "./systems/taskmesh.js";
import { compare } from "./systems/workloads.js";

const command = withTaskOptions(
  benchmarkWithSettings("floor", "Compares a mesh with a minimal implementation of the same path."),
).action(measure);
await run(command);

async function measure(options: WorkloadOptions): Promise<void> {
  const systems = new Map<string, () => Promise<MeasuredSystem>>([
    ["taskmesh", () => Taskmesh.start(options)],
    ["floor", () => Floor.start(options)],
  ]);
  await compare("The floor", systems, options);
}
