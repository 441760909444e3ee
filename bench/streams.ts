// The delay of live output, with 500 streams of 30 chunks a second.
// npm run bench -- streams
import { integerParser } from "../src/cli/context.js";
import { benchmark, type OutputOptions, run } from "./measuring/command.js";
import { cpuTimeOf } from "./measuring/cpu-time.js";
import { profile, profileOption, profilingEnv } from "./measuring/profiles.js";
import { Program } from "./measuring/program.js";
import { Results } from "./measuring/results.js";
import { percentile } from "./measuring/statistics.js";
import { Taskmesh } from "./systems/taskmesh.js";

interface Options extends OutputOptions {
  readonly streams: number;
  readonly rate: number;
  readonly warmUp: number;
  readonly seconds: number;
  readonly rounds: number;
  readonly cpu?: true;
  readonly profile?: string;
}

export interface Settings extends Options {
  readonly nodes: readonly string[];
  readonly gateway: string;
}

const READERS = { sdk: "TypeScript client", http: "server-sent events" };
const QUANTILES = { median: 0.5, p99: 0.99, maximum: 1 };
const folder = new URL("streams/", import.meta.url);

const METHOD = `
  One worker process runs a task for each stream, which writes chunks of about 50 bytes at a steady
  rate. Another process reads every stream, either with one client or with an HTTP connection each.
  It fails if a chunk is missing, repeated or out of order.

  The delay is the time from ctx.stream to the reader's loop. With --cpu, a task is one chunk.`;

const command = benchmark("streams", METHOD)
  .option("--streams <count>", "concurrent streams", integerParser("--streams", 1, 5_000), 500)
  .option("--rate <count>", "chunks a second in each", integerParser("--rate", 1, 1_000), 30)
  .option("--warm-up <seconds>", "time before measuring", integerParser("--warm-up", 0, 600), 5)
  .option("--seconds <count>", "length of a round", integerParser("--seconds", 1, 600), 15)
  .option("--rounds <count>", "rounds", integerParser("--rounds", 1, 100), 3)
  .option("--cpu", "report each process's CPU time")
  .addOption(profileOption("the Node.js processes, which slows them down"))
  .action(async (options: Options) => {
    const results = new Results("Live output", Object.values(READERS));
    Object.assign(process.env, profilingEnv(options.profile));
    const system = await Taskmesh.start({ redisSync: "everysec", concurrency: 1, workers: 3 });
    const [worker, reader] = [new Program("worker", { folder }), new Program("reader", { folder })];
    try {
      const nodes = (await system.mesh.http.cluster()).members.map(({ address }) => address);
      const settings: Settings = { ...options, nodes, gateway: system.mesh.http.url };
      const start = (program: Program, role: string) =>
        program.run(process.execPath, "application.mjs", role, JSON.stringify(settings));
      await start(worker, "worker");
      await worker.request();
      const { streams, rate, warmUp, seconds } = options;
      const workload = `${streams} streams of ${rate} chunks a second`;
      for (let round = 0; round < options.rounds; round += 1) {
        for (const [role, name] of Object.entries(READERS)) {
          await start(reader, role);
          await reader.request();
          const servers = (await system.parts()).filter((part) => part.name !== "client");
          const parts = [...servers, ...worker.parts(), ...reader.parts()];
          let delaysMs: readonly number[] = [];
          const read = async (): Promise<void> => {
            ({ delaysMs } = await reader.request<{ delaysMs: number[] }>({ reads: true }));
          };
          const profiled = parts.filter((part) => part.name !== "Redis");
          const cpu = await cpuTimeOf(options.cpu ? parts : [], () =>
            profile(options.profile, role, profiled, read),
          );
          for (const [metric, quantile] of Object.entries(QUANTILES))
            results.add(name, workload, `${metric} delay, ms`, percentile(delaysMs, quantile));
          if (options.cpu) results.addCpu(name, workload, cpu, streams * rate * (warmUp + seconds));
        }
      }
    } finally {
      await Promise.all([worker.stop(), reader.stop()]);
      await system.stop();
    }
    results.print();
    results.write(options);
  });
await run(command);
