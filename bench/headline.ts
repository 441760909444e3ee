// The default, which runs drain, payloads and python.
// npm run bench -- headline
import { DRAIN, PAYLOADS, PYTHON } from "./headline/cases.js";
import { comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

await run(
  comparisonOf("headline", "Throughput compared with BullMQ and Celery", [DRAIN, PAYLOADS, PYTHON]),
);
