// `taskmesh recover`: rebuilds a single-node mesh after a majority of the disks is lost.
import path from "node:path";
import type { Command } from "commander";
import { joinHostPort } from "../../../contract/input/host-port.js";
import type { StagedFolder } from "../../../node/recovery/disks.js";
import type { RecoveryResult, SurvivorPlan } from "../../../node/recovery/recovery.js";
import type { RedisTarget } from "../../../node/recovery/redis-evidence.js";
import type { Config } from "../../../platform/config/schema.js";
import { channelOf } from "../../connect/credentials.js";
import { advertisedPort, localNodes } from "../../connect/local-addresses.js";
import {
  baseCommand,
  type CommonOptions,
  serverConfigOf,
  flagOverride,
  configOf,
} from "../../context.js";
import { ExitError, usageError } from "../../exit.js";
import { print, printOutput } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";
import { VERSION } from "../../../platform/config/version.js";

interface RecoverOptions extends CommonOptions {
  readonly id?: string;
  readonly data?: string;
  readonly fromRedis?: boolean;
  readonly fromBackup?: string;
  readonly aboveFence?: number;
  readonly yes?: boolean;
  readonly json?: boolean;
}

export function recoverCommand(): Command {
  return baseCommand("recover", "rebuild a single-node mesh after losing a majority of the disks")
    .option("--id <node>", "surviving node, such as n2; with --from-redis, the node to create")
    .option("--data <folder>", "data directory (default: nodes.dataDir)")
    .option("--from-backup <file>", "restore a file created by taskmesh backup")
    .option("--from-redis", "recover from Redis if no disk survives")
    .integer(
      "--above-fence <n>",
      "make new fences higher than this one",
      0,
      Number.MAX_SAFE_INTEGER,
    )
    .option("--yes", "perform the recovery; otherwise only show the plan and the data loss")
    .option("--json", "print the plan as JSON")
    .action(recover);
}

async function recover(options: RecoverOptions): Promise<void> {
  if (options.fromRedis === true && options.fromBackup !== undefined) {
    throw usageError("use --from-redis or --from-backup, not both");
  }
  const flags = flagOverride("--data", "nodes.dataDir", options.data);
  const { config } = serverConfigOf(options, flags);
  const nodesDir = path.join(config.nodes.dataDir, "nodes");
  if (options.fromRedis === true) return fromRedis(options, config, nodesDir);
  if (options.fromBackup !== undefined) return fromBackup(options, options.fromBackup, config);
  return fromDisk(options, config, await findSurvivorFolder(nodesDir, options.id));
}

async function fromBackup(options: RecoverOptions, file: string, config: Config): Promise<void> {
  const { unpackToStaging } = await import("../../../node/recovery/recovery.js");
  const { manifest, staged } = await withProgress(`unpacking ${file}`, () =>
    unpackToStaging(file, path.join(config.nodes.dataDir, "nodes")),
  );
  try {
    const { nodeId, mesh, takenAt, lastIndex } = manifest;
    if (options.json !== true) {
      print(`${file}: ${nodeId} of mesh ${mesh}, as of ${takenAt}, up to entry ${lastIndex}`);
    }
    await fromDisk(options, config, staged.stagingDir, staged);
  } finally {
    await staged.discard();
  }
}

/** @param staged if `folder` is a staging directory, which moves to the node's data directory afterwards */
async function fromDisk(
  options: RecoverOptions,
  config: Config,
  folder: string,
  staged?: StagedFolder,
): Promise<void> {
  const { obstacleOf, planFromSurvivor, recoverFromSurvivor } =
    await import("../../../node/recovery/recovery.js");
  const { withRedis } = await import("./recovery-redis.js");
  const channel = await channelOf(config);
  const plan = await withProgress("reading the log, and looking for other members", () =>
    withRedis(config, (redis) => planFromSurvivor(folder, redis, channel)),
  );
  const obstacle = obstacleOf(plan);
  const shown = { ...plan, folder: staged?.folder ?? folder, obstacle: obstacle ?? null };
  printOutput(options, shown, () => planLines(shown, config.mesh));
  if (obstacle !== undefined) throw new ExitError(`nothing was changed: ${obstacle}`);
  if (options.yes !== true) {
    if (options.json !== true) print("Nothing has been changed. Add --yes to recover.");
    return;
  }
  const recovered = await withProgress("recovering the mesh", () =>
    recoverFromSurvivor(plan, config.mesh, { nowMs: Date.now(), aboveFence: options.aboveFence }),
  );
  await staged?.commit();
  printOutput(options, recovered, () => nextSteps(config, plan, recovered));
}

async function fromRedis(options: RecoverOptions, config: Config, nodesDir: string): Promise<void> {
  const id = options.id ?? "n1";
  const localNode = localNodes(config).find((one) => one.id === id);
  if (localNode === undefined) {
    throw usageError(`--id ${id}: the config has no such node`);
  }
  if (options.yes !== true) {
    throw usageError(
      "recovering from Redis loses acknowledged changes that had not reached Redis, and " +
        `no disk of the old mesh may be reused; add --yes to recover as ${id}`,
    );
  }
  const { recoverFromRedis } = await import("../../../node/recovery/recovery.js");
  const { withRedis } = await import("./recovery-redis.js");
  const channel = await channelOf(config);
  const recoverFrom = (redis: RedisTarget | undefined) => {
    if (redis === undefined)
      throw new ExitError("no Redis is configured, and none could be started");
    return recoverFromRedis({
      target: redis,
      folder: path.join(nodesDir, id),
      nodeId: id,
      address: joinHostPort(
        config.nodes.advertise.host ?? config.nodes.host,
        advertisedPort(config, localNode) ?? localNode.port,
      ),
      nowMs: Date.now(),
      aboveFence: options.aboveFence,
      channel,
    });
  };
  const recovered = await withProgress("reading every task that Redis holds", () =>
    withRedis(config, recoverFrom),
  );
  printOutput(options, recovered, () => [
    `recovered ${id} as mesh ${recovered.meshId} from entry ${recovered.index} in Redis: ` +
      `${recovered.tasks} tasks, of which ${recovered.running} were ` +
      "running and will run again",
    recovered.settingsIndex === undefined
      ? "Redis had no record of schedules, paused queues or limits: set them again."
      : `Schedules, queues and drained nodes are as of entry ${recovered.settingsIndex}.`,
    fencesLine(recovered),
    `Start it: taskmesh up, or taskmesh node --id ${id}`,
  ]);
}

/** Returns the folder of the named node, or of the only node present. */
async function findSurvivorFolder(nodesDir: string, id: string | undefined): Promise<string> {
  if (id !== undefined) return path.join(nodesDir, id);
  const { listDisks: disksIn } = await import("../../../node/recovery/disks.js");
  const diskIds = (await disksIn(nodesDir)).map((disk) => disk.id);
  const [only, second] = diskIds;
  if (only === undefined) {
    throw new ExitError(
      `${nodesDir} contains no node data: specify the data directory with --data, or use ` +
        "--from-redis or --from-backup",
    );
  }
  if (second !== undefined) {
    throw usageError(
      `${nodesDir} contains ${diskIds.join(", ")}: select the survivor with --id. If a ` +
        "majority of the disks is here, start the mesh instead to avoid data loss",
    );
  }
  return path.join(nodesDir, only);
}

function fencesLine({ recoveredIndex }: RecoveryResult): string {
  return `Running tasks will be resumed, with fences above ${recoveredIndex}.`;
}

function nextSteps(config: Config, plan: SurvivorPlan, recovered: RecoveryResult): string[] {
  const nodesDir = path.join(config.nodes.dataDir, "nodes");
  const oldFolders = plan.others.map(({ id }) => path.join(nodesDir, id));
  return [
    `${plan.nodeId} is now the only member of mesh ${recovered.meshId}.`,
    fencesLine(recovered),
    ...(oldFolders.length === 0
      ? []
      : [
          `Disks of the old mesh cannot join it: move ${oldFolders.join(" and ")} away if still present.`,
        ]),
    `Start it: taskmesh up, or taskmesh node --id ${plan.nodeId}; nodes with empty ` +
      "data directories will join it.",
  ];
}

/**
 * Describes what a recovery would keep and lose.
 * @param mesh the name of the new mesh
 */
function planLines(plan: SurvivorPlan, mesh: string): string[] {
  const { nodeId, folder, meshId, meshName = mesh, remains } = plan;
  const { commit, lastIndex, lastTerm } = remains;
  const names = plan.others.filter(({ isVoter }) => isVoter).map(({ id }) => id);
  return [
    `${nodeId} in ${folder}: mesh ${meshId}, log up to entry ${lastIndex} of term ${lastTerm}`,
    ...(meshName === mesh ? [] : [`  renamed: from ${meshName} to ${mesh}, as configured`]),
    `  kept: entries up to ${commit}, which ${nodeId} knows are committed`,
    ...(lastIndex > commit
      ? [
          `  kept: entries ${commit + 1} to ${lastIndex}, which may be uncommitted and will now be committed`,
        ]
      : []),
    names.length === 0
      ? "  lost: nothing, it had no other voters"
      : `  lost: anything that ${names.join(" and ")} committed without it; its disk cannot show how much`,
    ...redisLines(plan).map((line) => `  ${line}`),
    ...plan.others.map(
      ({ id, address, told, isVoter }) =>
        `  ${isVoter ? "voter" : "learner"} ${id} at ${address} ${told}`,
    ),
  ];
}

function redisLines({ redis, redisError, remains }: SurvivorPlan): string[] {
  if (redis === undefined)
    return [`Redis could not be checked for newer data: ${redisError ?? ""}`];
  const { index, tasksPast } = redis;
  if (index <= 0) return ["Redis is empty, so it cannot show whether newer data is lost"];
  if (index <= remains.lastIndex) {
    return [`Redis is at entry ${index}, which is in the log: no data loss detected`];
  }
  const unlistedCount = tasksPast.count - tasksPast.ids.length;
  const ids = `${tasksPast.ids.join(", ")}${unlistedCount > 0 ? ` and ${unlistedCount} more` : ""}`;
  return [
    `Redis is at entry ${index}: at least ${index - remains.lastIndex} committed entries are missing here`,
    tasksPast.count === 0
      ? "no retained task was submitted in those entries"
      : `tasks submitted in those entries will be lost: ${ids}`,
  ];
}

// `taskmesh backup`: writes a node's data to one file while the node runs.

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
