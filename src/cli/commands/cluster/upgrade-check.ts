// `taskmesh upgrade-check`: lists the tasks that an earlier release has recorded and that this one would stop.
import type { Command } from "commander";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import type { RedisTarget } from "../../../node/recovery/redis-evidence.js";
import type { Config } from "../../../platform/config/schema.js";
import type { StepsCheck } from "../../../queue/redis/old-steps-check.js";
import { ExitError } from "../../../tooling/exit.js";
import { pluralize } from "../../../tooling/format.js";
import { baseCommand, serverConfigOf } from "../../context.js";
import { printOutput } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";
import { table } from "../../terminal/table.js";
import { type NodeOptions, nodeFlags } from "./recover.js";

export function upgradeCheckCommand(): Command {
  return baseCommand(
    "upgrade-check",
    "list the workflows that this release's workers cannot continue",
  )
    .option("--data <folder>", "data directory (default: nodes.dataDir)")
    .option("--json", "print JSON")
    .action(upgradeCheck);
}

async function upgradeCheck(options: NodeOptions): Promise<void> {
  const { config } = serverConfigOf(options, nodeFlags(options));
  const { withRedis } = await import("./recovery-redis.js");
  const found = await withProgress("reading the steps in Redis", () =>
    withRedis(config, (redis) => check(config, redis)),
  );
  const tasks = found.tasks.map((task) => ({
    ...task,
    status: TaskStatus[task.status].toLowerCase(),
  }));
  const checked = `${pluralize(found.checked, "task")} with steps of 0.6.0 or earlier`;
  printOutput(options, { checked: found.checked, tasks }, () =>
    tasks.length === 0
      ? [`checked ${checked}: all can be converted`]
      : table(
          ["ID", "TYPE", "STATUS", "REASON"],
          tasks.map(({ id, type, status, reason }) => [id, type, status, reason]),
        ),
  );
  if (tasks.length > 0)
    throw new ExitError(
      `${tasks.length} of ${checked} cannot be converted: let the old workers finish them before you upgrade the nodes, or cancel and drop them`,
    );
}

async function check(config: Config, target: RedisTarget | undefined): Promise<StepsCheck> {
  const [
    { connectRedis },
    { checkOldSteps },
    { RedisKeys },
    { TaskReader },
    { Keyring, DecryptionError },
    { NodeKeys },
  ] = await Promise.all([
    import("../../../node/recovery/redis-evidence.js"),
    import("../../../queue/redis/old-steps-check.js"),
    import("../../../queue/redis/keys.js"),
    import("../../../queue/redis/reader.js"),
    import("../../../security/encryption/keyring.js"),
    import("../../../security/encryption/node-keys.js"),
  ]);
  const remedy = "run this command with the configuration of a node";
  if (target === undefined) throw new ExitError(`no Redis is configured or running: ${remedy}`);
  const keys = new NodeKeys({ file: config.encryption.keysFile, log: target.logger });
  try {
    const redis = await connectRedis(target);
    try {
      const reader = new TaskReader({
        redis,
        keys: new RedisKeys(config.mesh),
        keyring: new Keyring(keys),
      });
      // An empty Redis would pass the check.
      if ((await reader.appliedIndex()) <= 0)
        throw new ExitError(`Redis has no data of the mesh ${config.mesh}: ${remedy}`);
      return await checkOldSteps(reader);
    } finally {
      redis.disconnect();
    }
  } catch (error) {
    throw error instanceof DecryptionError ? new ExitError(error.message) : error;
  } finally {
    keys.close();
  }
}
