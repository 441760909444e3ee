// The `taskmesh import` command and its options.
import { Command } from "commander";
import { clientCommand } from "../context.js";
import type { ImportOptions } from "./import-bullmq.js";

/** The `import` command, with one subcommand per source system. */
export function importCommand(): Command {
  return new Command("import").description("import jobs from another queue system").addCommand(
    clientCommand("bullmq", "import the jobs and schedulers of a BullMQ queue")
      .argument("<redis>", "URL of BullMQ's Redis: redis://host:port")
      .requiredOption("--queue <name>", "BullMQ queue to import")
      .option("--prefix <prefix>", "BullMQ key prefix", "bull")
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
