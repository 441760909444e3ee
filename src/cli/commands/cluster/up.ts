// Defines the options of `taskmesh up`.
import { type Command, Option } from "commander";
import { baseCommand } from "../../context.js";
import type { UpOptions } from "../../launcher/run-up.js";

export function upCommand(): Command {
  return baseCommand("up", "run Redis, the nodes and the gateway locally until Ctrl+C")
    .option("--nodes <count>", "nodes to start")
    .option("--data <folder>", "directory for Raft logs and Redis data")
    .option("--watch", "reload worker.handlers when its code changes")
    .option("--no-restart", "do not restart processes that exit")
    .option("--json", "print the addresses as one line of JSON")
    .addOption(
      new Option(
        "--temporary",
        "run a disposable one-node mesh on free ports until standard input closes",
      ).conflicts(["nodes", "data", "watch"]),
    )
    .action(async (options: UpOptions & { readonly temporary?: boolean }) => {
      if (options.temporary === true) {
        const { runTemporaryMesh } = await import("../../launcher/temporary-mesh.js");
        await runTemporaryMesh(options.config);
        return;
      }
      // Imported lazily because client commands do not need it.
      const { up } = await import("../../launcher/run-up.js");
      await up(options);
    });
}
