// `taskmesh backup`: writes a node's data to one file, and warns if it may lack recent changes.
import path from "node:path";
import type { Command } from "commander";
import { VERSION } from "../../../platform/config/version.js";
import { baseCommand, configOf } from "../../context.js";
import { printError, printOutput } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";
import { backupLine, type NodeOptions, nodeFlags, nodesDirOf } from "./recover.js";

export function backupCommand(): Command {
  return baseCommand("backup", "back up a node's data to a file, without stopping the node")
    .argument("<file>", "file to write, such as taskmesh-backup.tgz")
    .option("--id <node>", "node to back up (default: nodes.id, the only node present, or n1)")
    .option("--data <folder>", "data directory (default: nodes.dataDir)")
    .option("--json", "print the backup manifest as JSON")
    .action(backup);
}

async function backup(file: string, options: NodeOptions): Promise<void> {
  const { config } = configOf(options, nodeFlags(options));
  const { backUp, stalenessOf } = await import("../../../node/recovery/backup.js");
  const { listDisks } = await import("../../../node/recovery/disks.js");
  const { readRedisEvidence } = await import("../../../node/recovery/redis-evidence.js");
  const { runningRedis } = await import("./recovery-redis.js");
  const disks = await listDisks(nodesDirOf(config));
  const id = config.nodes.id ?? (disks.length === 1 ? disks[0]?.id : undefined) ?? "n1";
  const mesh = disks.find((disk) => disk.id === id)?.identity?.meshName ?? config.mesh;
  const folder = path.join(nodesDirOf(config), id);
  const target = runningRedis({ ...config, mesh });
  const result = await withProgress(`backing up ${id}`, async () => {
    const redis = target && (await readRedisEvidence(target, 0).catch(() => undefined));
    const manifest = await backUp({ folder, file, mesh, version: VERSION, now: () => new Date() });
    return { ...manifest, warning: stalenessOf(manifest, redis) ?? null };
  });
  printOutput(options, result, () => [
    `${backupLine(file, result)}; restore it with taskmesh restore ${file}`,
  ]);
  if (result.warning !== null) printError(`taskmesh: WARNING: ${result.warning}`);
}
