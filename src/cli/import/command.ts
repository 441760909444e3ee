// The `taskmesh import` command and its options.
import { Command, Option } from "commander";
import { MAX_PRIORITY } from "../../contract/input/define-task.js";
import { clientCommand } from "../context.js";
import { usageError } from "../exit.js";
import type { ImportOptions } from "./import-bullmq.js";

/** The `import` command, with one subcommand per source system. */
export function importCommand(): Command {
  return new Command("import").description("import jobs from another queue system").addCommand(
    clientCommand("bullmq", "import the jobs and schedulers of a BullMQ queue")
      .argument("<redis>", "URL of BullMQ's Redis: redis://host:port")
      .requiredOption("--queue <name>", "BullMQ queue to import")
      .option("--prefix <prefix>", "BullMQ key prefix", "bull")
      .addOption(
        new Option(
          "--backend",
          "import as jobs for BullMQ workers that use taskmesh/bullmq",
        ).conflicts(["into", "type", "timezone"]),
      )
      .option(
        "--priority-levels <limits>",
        "only if the backend has the priority option: the highest priority of each level, such as 1,10,100",
        parsePriorityLevels,
      )
      .option("--into <queue>", "destination queue (default: the same name)")
      .option("--type <type>", "task type for all jobs (default: each job's name)")
      .option("--timezone <zone>", "time zone of cron patterns without one (default: UTC)")
      .option("--failed", "also import failed jobs and run them again")
      .option("--drain", "delete fully imported jobs and schedulers from BullMQ")
      .option("--allow-lossy", "let --drain move jobs that lose logs, progress or retry settings")
      .option("--dry-run", "report what would be imported without changing anything")
      .action(async (redis: string, options: ImportOptions) => {
        const { importBullmq } = await import("./import-bullmq.js");
        await importBullmq(redis, options);
      }),
  );
}

function parsePriorityLevels(text: string): readonly number[] {
  const limits = text.split(",").map(Number);
  const isAscending = limits.every(
    (limit, at) => Number.isInteger(limit) && limit > (limits[at - 1] ?? 0),
  );
  if (isAscending && limits.length <= MAX_PRIORITY) return limits;
  throw usageError(
    `--priority-levels ${text}: expected up to ${MAX_PRIORITY} ascending positive integers, such as 1,10,100`,
  );
}
