// The default, which runs drain, payloads and python.
// npm run bench -- headline
import { DRAIN, PAYLOADS, PYTHON } from "./headline/cases.js";
import { comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

const METHOD = `
  Runs drain, payloads and python, each on new servers, and prints one table. The --help of each
  describes its workload and its peers. A comparison is skipped if it needs PostgreSQL, cc or Python
  3.15, and that is missing.`;

await run(
  comparisonOf({
    name: "headline",
    title: "Throughput compared with BullMQ and Celery",
    method: METHOD,
    suites: [DRAIN, PAYLOADS, PYTHON],
  }),
);
