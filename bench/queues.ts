// Batched, concurrent and sequential submissions, compared with BullMQ and Asynq.
// npm run bench -- queues
import { run } from "./measuring/command.js";
import { withApplications } from "./systems/applications.js";
import {
  chosen,
  comparison,
  type ComparisonOptions,
  ofTasks,
  type WorkOptions,
} from "./systems/options.js";
import type { LoadedSystem } from "./systems/queue-system.js";
import { compare } from "./systems/workloads.js";

const command = ofTasks(
  comparison("queues", "Compares throughput, latency and CPU time with BullMQ and Asynq."),
).action(measure);
await run(command);

async function measure(options: ComparisonOptions & WorkOptions): Promise<void> {
  const systems = new Map<string, () => Promise<LoadedSystem>>(await chosen(options));
  if (systems.has("taskmesh")) systems.set("taskmesh", () => withApplications(options));
  await compare("Queue comparison", systems, options);
}
