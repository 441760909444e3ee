// Adds small BullMQ jobs to a queue that has no worker, with the SDK of the measured build: TARGET
// For each input line, it adds that many `tasks`, each with a UUID as its jobId.
import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { bullmqOf } from "./bullmq-target.mjs";

const BATCH = 500;

const { Queue, connection } = await bullmqOf(JSON.parse(process.argv[2] ?? ""));
const queue = new Queue("emails", { connection });
for await (const line of createInterface(process.stdin)) {
  for (let left = JSON.parse(line).tasks; left > 0; left -= BATCH) {
    await queue.addBulk(
      Array.from({ length: Math.min(left, BATCH) }, (_, n) => ({
        name: "send",
        data: { user: 100 + n },
        opts: { jobId: randomUUID() },
      })),
    );
  }
  // A read waits until Redis has applied the additions.
  process.stdout.write(`${JSON.stringify({ waiting: await queue.getWaitingCount() })}\n`);
}
process.exit();
