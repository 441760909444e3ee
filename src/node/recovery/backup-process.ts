// The entry point of the process that takes one scheduled backup. Verifying and compressing a log would stall the
// node's event loop, and a process returns all of its memory when it exits.
import { backUp, type BackupOptions } from "./backup.js";

export type BackupJob = Omit<BackupOptions, "now">;

// The node holds the other end of standard input, which therefore closes even if the node is killed.
process.stdin.on("close", () => process.exit(1)).resume();
try {
  await backUp({ ...(JSON.parse(process.argv[2] ?? "") as BackupJob), now: () => new Date() });
  process.exit(0);
} catch (error) {
  const reason = error instanceof Error ? error.message : String(error);
  process.stdout.write(reason, () => process.exit(1));
}
