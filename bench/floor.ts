// CPU time compared with a minimal implementation of the same path, called the floor. It has HTTP, three synced
// logs, gRPC streams, a handler and Redis, but no elections, leases, keys, lists or events. npm run bench --
// floor
import { Floor } from "./floor/system.js";
import { run } from "./measuring/command.js";
import { ofTasks, settled, type WorkOptions } from "./systems/options.js";
import type { LoadedSystem } from "./systems/queue-system.js";
import { Taskmesh } from "./systems/taskmesh.js";
import { compare } from "./systems/workloads.js";

const command = ofTasks(
  settled("floor", "Compares a mesh with a minimal implementation of the same path."),
).action(measure);
await run(command);

async function measure(options: WorkOptions): Promise<void> {
  const systems = new Map<string, () => Promise<LoadedSystem>>([
    ["taskmesh", () => Taskmesh.start(options)],
    ["floor", () => Floor.start(options)],
  ]);
  await compare("The floor", systems, options);
}
