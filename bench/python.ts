// Throughput of the Python worker, compared with Celery.
// npm run bench -- python
import { PYTHON } from "./headline/cases.js";
import { comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

await run(comparisonOf("python", PYTHON.title, [PYTHON]));
