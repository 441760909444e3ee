// The `taskmesh import` and `taskmesh export` commands and their options.
import { Command, Option } from "commander";
import { clientCommand } from "../context.js";
import { usageError } from "../../tooling/exit.js";
import type { Flags } from "./run.js";

const NAMESPACE_OPTION = [
  "--namespace <name>",
  "the backend's namespace (default: TASKMESH_BULLMQ_NAMESPACE, or none)",
] as const;

/** The `import` command, with one subcommand per source system. */
export function importCommand(): Command {
  return new Command("import").description("import jobs from another queue system").addCommand(
    clientCommand(
      "bullmq",
      "import the jobs and schedulers of one BullMQ queue, or move those of all",
    )
      .argument("<redis>", "URL of BullMQ's Redis: redis://host:port")
      .option("--queue <name>", "BullMQ queue to import")
      .addOption(
        new Option(
          "--all",
          "move every job of every queue, in its state, for BullMQ workers that use taskmesh/bullmq",
        ).conflicts(["queue", "into", "type", "timezone", "failed", "allowLossy"]),
      )
      .addOption(
        new Option(
          "--follow",
          "with --all: move each queue when the new release opens it, and its new jobs until Ctrl-C",
        ).conflicts("dryRun"),
      )
      .option(
        "--except <queues>",
        "with --all: comma-separated queues to leave in Redis",
        parseNames,
      )
      .option("--prefix <prefix>", "BullMQ key prefix (default: bull, or with --all every prefix)")
      .addOption(
        new Option(
          "--backend",
          "import as jobs for BullMQ workers that use taskmesh/bullmq",
        ).conflicts(["into", "type", "timezone"]),
      )
      .option(...NAMESPACE_OPTION)
      .option("--into <queue>", "destination queue (default: the same name)")
      .option("--type <type>", "task type for all jobs (default: each job's name)")
      .option("--timezone <zone>", "time zone of cron patterns without one (default: UTC)")
      .option("--failed", "also import failed jobs and run them again")
      .option("--drain", "delete fully imported jobs and schedulers from BullMQ")
      .option("--allow-lossy", "let --drain move jobs that lose logs, progress or retry settings")
      .option("--dry-run", "report what would be imported without changing anything")
      .action(async (redis: string, options: Flags) => {
        const { importAll, importOne } = await import("./run.js");
        await (options.all === true ? importAll(redis, options) : importOne(redis, options));
      }),
  );
}

/** The `export` command, with one subcommand per destination system. */
export function exportCommand(): Command {
  return new Command("export").description("move jobs to another queue system").addCommand(
    clientCommand("bullmq", "move every BullMQ job to Redis, with the application stopped")
      .option(
        "--bullmq-version <version>",
        "BullMQ version that will read the jobs, such as 6 or 5.1 (default: the last to use each queue in Redis, or 5)",
        parseVersion,
      )
      .argument("<redis>", "URL of BullMQ's Redis: redis://host:port")
      .option("--except <queues>", "comma-separated queues to leave in the mesh", parseNames)
      .option("--prefix <prefix>", "BullMQ key prefix (default: every prefix)")
      .option(...NAMESPACE_OPTION)
      .option("--dry-run", "count the jobs on both sides without changing anything")
      .action(async (redis: string, options: Flags) => {
        const { exportAll } = await import("./run.js");
        await exportAll(redis, options);
      }),
  );
}

function parseNames(text: string, earlier: readonly string[] = []): readonly string[] {
  return [...earlier, ...text.split(",").map((name) => name.trim())];
}

function parseVersion(text: string): string {
  if (/^[56](\.\d+){0,2}$/.test(text)) return text;
  throw usageError(
    `--bullmq-version ${text}: expected a version of BullMQ 5 or 6, such as 6 or 5.1`,
  );
}
