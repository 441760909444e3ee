// Throughput of one worker that drains a backlog in batches, compared with BullMQ.
// npm run bench -- batches
import { BATCHES } from "./headline/cases.js";
import { BULLMQ_METHOD, comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

const METHOD = `
  One worker process drains a backlog of no-op tasks. taskmesh runs them in batches of 50, with 10
  and with 100 slots. BullMQ has batches only in its Pro edition, so it runs single jobs, always with
  100 slots. The clock starts when the paused queue resumes.

  ${BULLMQ_METHOD}`;

await run(
  comparisonOf({ name: "batches", title: BATCHES.title, method: METHOD, suites: [BATCHES] }),
);
