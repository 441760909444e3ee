// `taskmesh recover` and `restore`: create a single-node mesh from a surviving disk, a backup or Redis.
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import type { Command } from "commander";
import { joinHostPort } from "../../../contract/input/host-port.js";
import type { BackupManifest } from "../../../node/recovery/backup-file.js";
import type { RecoveryResult, SurvivorPlan } from "../../../node/recovery/recovery.js";
import type { RedisTarget } from "../../../node/recovery/redis-evidence.js";
import type { Config } from "../../../platform/config/schema.js";
import { channelOf } from "../../../tooling/credentials.js";
import { advertisedPort, localNodes } from "../../../tooling/local-addresses.js";
import { machineAddresses } from "../../connect/mesh-addresses.js";
import { baseCommand, type CommonOptions, serverConfigOf, flagOverride } from "../../context.js";
import { ExitError, usageError } from "../../../tooling/exit.js";
import { print, printError, printOutput } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";

/** The registration of a node that was killed, or stopped after this machine's Redis, expires within this time. */
const REGISTRATION_EXPIRY_MS = 5_500;
const COPY_HINT =
  "This machine has no data of the backup's mesh. The restore replaces that mesh, with its tokens and running work. " +
  "For a separate mesh, such as staging, add --copy.";
const FENCE_OPTION = [
  "--above-fence <n>",
  "make new fences higher than this one",
  0,
  Number.MAX_SAFE_INTEGER,
] as const;

export interface NodeOptions extends CommonOptions {
  readonly id?: string;
  readonly data?: string;
  readonly json?: boolean;
}

export const nodeFlags = ({ id, data }: NodeOptions) => [
  ...flagOverride("--id", "nodes.id", id),
  ...flagOverride("--data", "nodes.dataDir", data),
];

export const nodesDirOf = ({ nodes }: Config): string => path.join(nodes.dataDir, "nodes");

interface RecoverOptions extends NodeOptions {
  readonly join?: boolean;
  readonly copy?: boolean;
  readonly fromRedis?: boolean;
  readonly fromBackup?: string;
  readonly aboveFence?: number;
  readonly yes?: boolean;
}

export function recoverCommand(): Command {
  return baseCommand("recover", "rebuild a single-node mesh after losing a majority of the disks")
    .option("--id <node>", "surviving node, or the node to create (default: nodes.id)")
    .option("--data <folder>", "data directory (default: nodes.dataDir)")
    .option("--from-backup <file>", "like taskmesh restore, but only into an empty directory")
    .option("--from-redis", "recover from Redis if no disk survives")
    .integer(...FENCE_OPTION)
    .option("--yes", "perform the recovery; otherwise only show the plan and the data loss")
    .option("--json", "print the plan as JSON")
    .action(recover);
}

async function recover(options: RecoverOptions): Promise<void> {
  if (options.fromRedis === true && options.fromBackup !== undefined) {
    throw usageError("use --from-redis or --from-backup, not both");
  }
  const { config } = serverConfigOf(options, nodeFlags(options));
  const nodesDir = nodesDirOf(config);
  if (options.fromRedis === true) return fromRedis(options, config, nodesDir);
  if (options.fromBackup !== undefined)
    return fromBackup(options, options.fromBackup, config, false);
  return fromDisk(options, config, await findSurvivorFolder(nodesDir, config.nodes.id));
}

export function restoreCommand(): Command {
  return baseCommand("restore", "replace a stopped mesh with a backup")
    .argument("[file]", "backup of any node; restore it on one machine only")
    .option(
      "--join",
      "on each other machine: set its data aside, so that it joins the restored mesh",
    )
    .option(
      "--copy",
      "create a separate mesh, with all work paused and without the backup's tokens",
    )
    .option("--id <node>", "node to create (default: nodes.id, or the backup's node)")
    .option("--data <folder>", "data directory (default: nodes.dataDir)")
    .integer(...FENCE_OPTION)
    .option("--yes", "perform the restore; otherwise only show the plan and the data loss")
    .option("--json", "print the plan as JSON")
    .action((file: string | undefined, options: RecoverOptions) => {
      if ((file === undefined) !== (options.join === true))
        throw usageError("pass either a backup file (on one machine) or --join (on the others)");
      if (file === undefined && options.copy === true)
        throw usageError(
          "pass --copy only with the backup file: the other machines need only --join",
        );
      const { config } = serverConfigOf(options, nodeFlags(options));
      return file === undefined
        ? prepareToJoin(options, config)
        : fromBackup(options, file, config, true);
    });
}

async function prepareToJoin(options: RecoverOptions, config: Config): Promise<void> {
  const { disksToReplace, setAside } = await import("../../../node/recovery/restore.js");
  const { setRedisRole } = await import("./recovery-redis.js");
  const { id } = config.nodes;
  const found = await disksToReplace(nodesDirOf(config), config.mesh, id);
  const disks = found.filter((disk) => id === undefined || disk.id === id);
  const move = moveOf(config, disks);
  printOutput(options, move, () =>
    disks.length === 0 ? [`${nodesDirOf(config)} has no data to set aside`] : moveLines(move),
  );
  if (!isConfirmed(options, undefined)) return;
  await setAside(disks, move.asideDir);
  await setRedisRole(config, "replica");
  if (options.json !== true) print("This machine will join the restored mesh when it starts.");
}

/** @param replaces whether existing node directories are set aside; otherwise they prevent the restore */
async function fromBackup(
  options: RecoverOptions,
  file: string,
  config: Config,
  replaces: boolean,
): Promise<void> {
  const { readManifest, unpackBackup } = await import("../../../node/recovery/backup-file.js");
  const { lineageOf, StagedFolder } = await import("../../../node/recovery/disks.js");
  const { obstacleOf, planFromSurvivor } = await import("../../../node/recovery/recovery.js");
  const { disksToReplace, planRestore, restoreBackup } =
    await import("../../../node/recovery/restore.js");
  const { ownsRedis, setRedisRole, withRedis } = await import("./recovery-redis.js");
  const { requireOwnDisks, sharingWithOriginal } =
    await import("../../../node/recovery/copy-checks.js");
  const manifest = await withProgress(`reading ${file}`, () => readManifest(file));
  const isCopy = options.copy === true;
  if (isCopy) await requireOwnDisks(nodesDirOf(config), manifest.meshId);
  const id =
    config.nodes.id ?? (replaces ? await localIdFor(manifest.nodeId, config) : manifest.nodeId);
  const folder = path.join(nodesDirOf(config), id);
  const disks = replaces ? await disksToReplace(nodesDirOf(config), config.mesh, id) : [];
  const channel = await channelOf(config);
  const unpacked = await (replaces ? StagedFolder.nextTo(folder) : StagedFolder.begin(folder));
  try {
    await withProgress(`unpacking ${file}`, () => unpackBackup(file, unpacked.stagingDir));
    const plan = await withProgress("reading the log, and looking for other members", () =>
      withRedis(config, async (redis) => {
        let backup = await planFromSurvivor(unpacked.stagingDir, redis, channel, isCopy);
        if (replaces && (backup.redis?.registered.length ?? 0) > 0) {
          await sleep(REGISTRATION_EXPIRY_MS);
          backup = await planFromSurvivor(unpacked.stagingDir, redis, channel, isCopy);
        }
        const isOwn = replaces && ownsRedis(config);
        const planned = await planRestore(backup, disks, isOwn, channel, isCopy);
        if (!isCopy) return planned;
        const addresses = machineAddresses(config);
        const target = { config, redis, ownsRedis: isOwn, addresses };
        const sharing = await sharingWithOriginal(planned, manifest.mesh, target);
        return { ...planned, obstacle: sharing ?? planned.obstacle };
      }),
    );
    const obstacle = replaces ? plan.obstacle : obstacleOf(plan.backup);
    const move = moveOf(config, disks);
    const shown = { ...plan.backup, nodeId: id, folder, ...move, obstacle: obstacle ?? null };
    printOutput(options, shown, () => [
      backupLine(file, { ...manifest, lastEntryAt: shown.lastEntryAt }),
      ...(isCopy
        ? copyLines(config.mesh, folder)
        : planLines(shown, config.mesh, "every change after the backup")),
      ...moveLines(move),
    ]);
    const isMember = disks.some(({ identity }) => lineageOf(identity).includes(manifest.meshId));
    const mayBeCopy = replaces && !isCopy && !isMember;
    if (mayBeCopy) printError(COPY_HINT);
    const advice = mayBeCopy ? ", or add --copy if that mesh should keep running" : "";
    if (!isConfirmed(options, obstacle && obstacle + advice)) return;
    const recovered = await withProgress("restoring the mesh", () =>
      restoreBackup(plan, {
        self: { id, address: addressOf(options, config, id) },
        ...{
          folder,
          dataDir: config.nodes.dataDir,
          meshName: config.mesh,
          asideDir: move.asideDir,
        },
        ...{ nowMs: Date.now(), aboveFence: options.aboveFence },
      }),
    );
    await setRedisRole(config, "primary");
    printOutput(options, recovered, () => nextSteps(id, recovered, isCopy));
  } finally {
    await unpacked.discard();
  }
}

/** The backup's node, unless this machine runs nodes with other names and would never start it. */
async function localIdFor(backupId: string, config: Config): Promise<string> {
  const { listDisks } = await import("../../../node/recovery/disks.js");
  const { ownsRedis } = await import("./recovery-redis.js");
  const nodes = ownsRedis(config) ? localNodes(config) : await listDisks(nodesDirOf(config));
  return nodes.some(({ id }) => id === backupId) ? backupId : (nodes[0]?.id ?? backupId);
}

/** The address that the node will advertise. */
function addressOf(options: NodeOptions, config: Config, id: string): string {
  const { advertise, host, grpcPort } = config.nodes;
  // Only `up` uses consecutive ports. A node that starts on another port announces it.
  const hasOwnConfig = options.id === undefined && config.nodes.id !== undefined;
  const ofUp = hasOwnConfig ? undefined : localNodes(config).find((one) => one.id === id);
  const node = ofUp ?? { id, port: grpcPort };
  return joinHostPort(advertise.host ?? host, advertisedPort(config, node) ?? node.port);
}

/** @throws ExitError if there is an obstacle */
function isConfirmed({ yes, json }: RecoverOptions, obstacle: string | undefined): boolean {
  if (obstacle !== undefined) throw new ExitError(`nothing was changed: ${obstacle}`);
  if (yes !== true && json !== true) print("Nothing has been changed. Add --yes to continue.");
  return yes === true;
}

function moveOf({ nodes }: Config, disks: readonly { readonly folder: string }[]) {
  const time = new Date().toISOString().replaceAll(":", "");
  return {
    replaced: disks.map(({ folder }) => folder),
    asideDir: path.join(nodes.dataDir, "replaced", time),
  };
}

function moveLines({ replaced, asideDir }: ReturnType<typeof moveOf>): string[] {
  if (replaced.length === 0) return [];
  return [`${replaced.join(", ")} will move to ${asideDir}; delete that once the mesh works`];
}

export function backupLine(
  file: string,
  { nodeId, mesh, lastIndex, lastEntryAt }: BackupManifest,
): string {
  const time = lastEntryAt === undefined ? "with no changes" : `last changed at ${lastEntryAt}`;
  return `${file}: ${nodeId} of mesh ${mesh}, up to entry ${lastIndex}, ${time}`;
}

async function fromDisk(options: RecoverOptions, config: Config, folder: string): Promise<void> {
  const { obstacleOf, planFromSurvivor, recoverFromSurvivor } =
    await import("../../../node/recovery/recovery.js");
  const { setRedisRole, withRedis } = await import("./recovery-redis.js");
  const channel = await channelOf(config);
  const plan = await withProgress("reading the log, and looking for other members", () =>
    withRedis(config, (redis) => planFromSurvivor(folder, redis, channel)),
  );
  const obstacle = obstacleOf(plan);
  const shown = { ...plan, obstacle: obstacle ?? null };
  printOutput(options, shown, () => planLines(shown, config.mesh));
  if (!isConfirmed(options, obstacle)) return;
  const recovered = await withProgress("recovering the mesh", () =>
    recoverFromSurvivor(plan, config.mesh, { nowMs: Date.now(), aboveFence: options.aboveFence }),
  );
  await setRedisRole(config, "primary");
  printOutput(options, recovered, () => nextSteps(plan.nodeId, recovered));
}

async function fromRedis(options: RecoverOptions, config: Config, nodesDir: string): Promise<void> {
  const id = config.nodes.id ?? "n1";
  if (options.yes !== true) {
    throw usageError(
      "recovering from Redis loses acknowledged changes that had not reached Redis, and " +
        `no disk of the old mesh may be reused; add --yes to recover as ${id}`,
    );
  }
  const { recoverFromRedis } = await import("../../../node/recovery/recovery.js");
  const { setRedisRole, withRedis } = await import("./recovery-redis.js");
  const channel = await channelOf(config);
  const recoverFrom = (redis: RedisTarget | undefined) => {
    if (redis === undefined)
      throw new ExitError("no Redis is configured, and none could be started");
    return recoverFromRedis({
      target: redis,
      folder: path.join(nodesDir, id),
      nodeId: id,
      address: addressOf(options, config, id),
      nowMs: Date.now(),
      aboveFence: options.aboveFence,
      channel,
    });
  };
  const recovered = await withProgress("reading every task that Redis holds", () =>
    withRedis(config, recoverFrom),
  );
  await setRedisRole(config, "primary");
  printOutput(options, recovered, () => [
    `recovered ${id} as mesh ${recovered.meshId} from entry ${recovered.index} in Redis: ` +
      `${recovered.tasks} tasks, of which ${recovered.running} were ` +
      "running and will run again",
    recovered.settingsIndex === undefined
      ? "Redis had no record of schedules, paused queues or limits: set them again."
      : `Schedules, queues and drained nodes are as of entry ${recovered.settingsIndex}.`,
    fencesLine(recovered),
    startLine(id),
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

function startLine(id: string): string {
  return `Start it: taskmesh server, taskmesh up, or taskmesh node --id ${id}`;
}

function nextSteps(id: string, recovered: RecoveryResult, isCopy = false): string[] {
  return [
    `${id} is now the only member of mesh ${recovered.meshId}.`,
    isCopy
      ? 'Every queue and schedule is paused. Resume one at a time, or all with "taskmesh resume-copy".'
      : fencesLine(recovered),
    `Disks of the ${isCopy ? "mesh that the copy replaces" : "old mesh"} cannot join it: for each that remains, run "taskmesh restore --join --id NODE --yes" on its machine.`,
    `${startLine(id)}; nodes with empty data directories will join it.`,
  ];
}

function copyLines(mesh: string, folder: string): string[] {
  return [
    `a copy in ${folder} becomes the separate mesh ${mesh}; the backup's mesh is not contacted`,
    "  paused: every queue and schedule",
    "  dropped: the backup's tokens; those of this machine stay valid",
  ];
}

/**
 * Describes what a recovery would keep and lose.
 * @param mesh the name of the new mesh
 * @param loss what is lost, if the source is not a surviving disk
 */
function planLines(plan: SurvivorPlan, mesh: string, loss?: string): string[] {
  const { nodeId, folder, meshId, meshName = mesh, remains } = plan;
  const { commit, lastIndex, lastTerm } = remains;
  const names = plan.others.filter(({ isVoter }) => isVoter).map(({ id }) => id);
  const diskLoss =
    names.length === 0
      ? "nothing, it had no other voters"
      : `anything that ${names.join(" and ")} committed without it; its disk cannot show how much`;
  return [
    `${nodeId} in ${folder}: mesh ${meshId}, log up to entry ${lastIndex} of term ${lastTerm}`,
    ...(meshName === mesh ? [] : [`  renamed: from ${meshName} to ${mesh}, as configured`]),
    `  kept: entries up to ${commit}, which ${nodeId} knows are committed`,
    ...(lastIndex > commit
      ? [
          `  kept: entries ${commit + 1} to ${lastIndex}, which may be uncommitted and will now be committed`,
        ]
      : []),
    ...(plan.lastEntryAt === undefined ? [] : [`  last change: ${plan.lastEntryAt}`]),
    `  lost: ${loss ?? diskLoss}`,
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
