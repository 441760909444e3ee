// A worker process whose jobs never finish. It prints a line for each job that it starts.
import { setDefaultBackendFactory, Worker } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";

const [queue = "", options = ""] = process.argv.slice(2);
setDefaultBackendFactory(taskmeshBackend(JSON.parse(options)));
new Worker(queue, (job) => new Promise(() => console.log(job.id)), {
  connection: {},
  concurrency: 3,
});
