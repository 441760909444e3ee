// Latency and throughput of tasks that are submitted one at a time, compared with BullMQ.
// npm run bench -- single
import { SINGLE_LATENCY, SINGLE_THROUGHPUT } from "./headline/cases.js";
import { comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

const suites = [SINGLE_LATENCY, SINGLE_THROUGHPUT];
await run(
  comparisonOf("single", "One task per submission", suites, { rounds: 5, warmUpMs: 3_000 }),
);
