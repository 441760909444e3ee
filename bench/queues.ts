// Batched, concurrent and sequential submissions, compared with BullMQ and Asynq.
// npm run bench -- queues
import { run } from "./measuring/command.js";
import { withApplications } from "./systems/applications.js";
import {
  selectedSystems,
  comparisonBenchmark,
  type ComparisonOptions,
  withTaskOptions,
  type WorkloadOptions,
} from "./systems/options.js";
import type { MeasuredSystem } from "./systems/queue-system.js";
import { compare } from "./systems/workloads.js";

const command = withTaskOptions(
  comparisonBenchmark("queues", "Compares throughput, latency and CPU time with BullMQ and Asynq."),
).action(measure);
await run(command);

async function measure(options: ComparisonOptions & WorkloadOptions): Promise<void> {
  const systems = new Map<string, () => Promise<MeasuredSystem>>(await selectedSystems(options));
  if (systems.has("taskmesh")) systems.set("taskmesh", () => withApplications(options));
  await compare("Queue comparison", systems, options);
}
