// Throughput of one worker draining a backlog, compared with BullMQ.
// npm run bench -- drain
import { DRAIN } from "./headline/cases.js";
import { comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

await run(comparisonOf("drain", DRAIN.title, [DRAIN]));
