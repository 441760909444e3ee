// Describes the machine and the versions of the measured systems.
import { spawnSync } from "node:child_process";
import { readFileSync, statfsSync } from "node:fs";
import { availableParallelism, cpus, tmpdir, totalmem } from "node:os";
import { redisBinary } from "../../test/support/redis-server.js";
import { findNatsServer } from "../systems/nats-binary.js";

const GB = 1_024 ** 3;
/** The filesystem type of tmpfs; see statfs(2). */
const TMPFS_MAGIC = 0x01021994;

export interface Machine {
  readonly processor: string;
  readonly processors: number;
  readonly memoryGb: number;
  readonly platform: string;
  readonly node: string;
  readonly redis: string;
  readonly bullmq: string;
  readonly asynq: string;
  readonly nats: string;
  /** If true, the logs are in memory and syncs are free, so the results do not reflect a disk. */
  readonly isTmpInMemory: boolean;
}

export function thisMachine(): Machine {
  const file = new URL("../../package.json", import.meta.url);
  const { devDependencies } = JSON.parse(readFileSync(file, "utf8")) as {
    readonly devDependencies: Readonly<Record<string, string>>;
  };
  const modules = readFileSync(new URL("../systems/asynq/go.mod", import.meta.url), "utf8");
  const redis = spawnSync(redisBinary(), ["--version"], { encoding: "utf8" }).stdout;
  return {
    processor: cpus()[0]?.model ?? "unknown",
    processors: availableParallelism(),
    memoryGb: Math.round(totalmem() / GB),
    platform: `${process.platform} ${process.arch}`,
    node: process.version,
    redis: /v=(\S+)/.exec(redis)?.[1] ?? "unknown",
    bullmq: devDependencies["bullmq"] ?? "unknown",
    asynq: /hibiken\/asynq v(\S+)/.exec(modules)?.[1] ?? "unknown",
    nats: findNatsServer()?.version ?? "unknown",
    isTmpInMemory: statfsSync(tmpdir()).type === TMPFS_MAGIC,
  };
}

/** Returns the header lines of a results table, including the versions of its systems. */
export function machineLines(machine: Machine, systems: readonly string[]): readonly string[] {
  const { processor, processors, memoryGb, platform, node, redis, bullmq, asynq, nats } = machine;
  const versions = Object.entries({ BullMQ: bullmq, Asynq: asynq, JetStream: nats })
    .filter(([system]) => systems.some((name) => name.startsWith(system)))
    .map(([system, version]) => `, ${system} ${version}`);
  return [
    `${processor}, ${processors} cores, ${memoryGb} GB, ${platform}`,
    `Node.js ${node}, Redis ${redis}${versions.join("")}`,
    ...(machine.isTmpInMemory
      ? [`${tmpdir()} is in memory, so syncs are free; set TMPDIR to a directory on a disk`]
      : []),
    ...(process.platform === "linux" ? [] : ["CPU time is omitted because it requires Linux"]),
  ];
}
