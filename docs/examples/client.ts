// Submits tasks from any process to the mesh of `npm start`, and awaits their results.
import { connect, TaskFailedError } from "taskmesh/client";

const client = await connect();

const greeting = await client.submit("process", "Hello World", { priority: "high" });
const { output } = (await greeting.result({ timeoutMs: 10_000 })) as { output: string };
console.log(output);

const failing = await client.submit("fail", { times: 5 }, { maxAttempts: 1 });
try {
  await failing.result();
} catch (error) {
  if (!(error instanceof TaskFailedError)) throw error;
  console.log(`${error.code} after ${error.task.attempts} attempt`);
}

await client.close();
