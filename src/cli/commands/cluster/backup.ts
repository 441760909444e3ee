// `taskmesh backup`: writes a node's data to one file while the node runs.
import path from "node:path";
import type { Command } from "commander";
import { baseCommand, type CommonOptions, configOf } from "../../context.js";
import { printOutput } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";
import { VERSION } from "../../../platform/config/version.js";

interface BackupCommandOptions extends CommonOptions {
  readonly id: string;
  readonly data?: string;
  readonly json?: boolean;
}

export function backupCommand(): Command {
  return baseCommand("backup", "back up a node's data to a file, without stopping the node")
    .argument("<file>", "file to write, such as taskmesh-backup.tgz")
    .option("--id <node>", "node to back up", "n1")
    .option("--data <folder>", "data directory (default: nodes.dataDir)")
    .option("--json", "print the backup manifest as JSON")
    .action(backup);
}

async function backup(file: string, options: BackupCommandOptions): Promise<void> {
  const { config } = configOf(options);
  const folder = path.join(options.data ?? config.nodes.dataDir, "nodes", options.id);
  const { backUp } = await import("../../../node/recovery/backup.js");
  const now = (): Date => new Date();
  const manifest = await withProgress(`backing up ${options.id}`, () =>
    backUp({ folder, file, mesh: config.mesh, version: VERSION, now }),
  );
  printOutput(options, manifest, () => [
    `${file}: ${manifest.nodeId} of mesh ${manifest.mesh}, up to entry ` +
      `${manifest.lastIndex}; restore it with taskmesh recover --from-backup ${file}`,
  ]);
}
