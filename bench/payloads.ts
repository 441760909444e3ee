// End-to-end throughput by payload size, compared with BullMQ.
// npm run bench -- payloads
import { PAYLOADS } from "./headline/cases.js";
import { comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

await run(comparisonOf("payloads", PAYLOADS.title, [PAYLOADS]));
