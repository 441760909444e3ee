// Throughput, latency and CPU time with and without TLS.
// npm run bench -- tls
import { run } from "./measuring/command.js";
import { withTaskOptions, benchmarkWithSettings, type WorkloadOptions } from "./systems/options.js";
import { Taskmesh } from "./systems/taskmesh.js";
import { compare } from "./systems/workloads.js";

const command = withTaskOptions(
  benchmarkWithSettings("tls", "Compares throughput, latency and CPU time with and without TLS."),
).action(measure);
await run(command);

async function measure(options: WorkloadOptions): Promise<void> {
  const start = (name: string, tls: boolean) =>
    [name, () => Taskmesh.start(options, {}, { name, tls })] as const;
  const systems = new Map([start("with TLS", true), start("without", false)]);
  await compare("The cost of TLS", systems, options);
}
