// A handler streams its answer word by word. The reader disconnects, and resumes at its cursor.
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "taskmesh/client";
import { createWorker } from "taskmesh/worker";

const worker = createWorker({
  handlers: {
    answer: async (_task, ctx) => {
      for (const word of ["Live", "output", "resumes"]) {
        ctx.stream(word);
        await sleep(100);
      }
    },
  },
});
await worker.start();

const client = await connect();
const { id } = await client.submit("answer", null);

let cursor: string | undefined;
for await (const item of client.stream(id)) {
  cursor = item.cursor;
  if (item.type !== "chunk") continue;
  console.log("first reader:", item.chunk);
  break;
}

for await (const item of client.stream(id, { after: cursor })) {
  if (item.type === "chunk") console.log("second reader:", item.chunk);
  if (item.type === "status") console.log("second reader:", item.status);
}

await Promise.all([client.close(), worker.stop()]);
