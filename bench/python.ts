// Throughput of the Python worker, compared with Celery.
// npm run bench -- python
import { PYTHON } from "./headline/cases.js";
import { comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

const METHOD = `
  One Python worker with 10 slots drains a backlog of no-op tasks with threads, asyncio or the
  process pool, and of 10 ms tasks with threads. The clock starts when the paused queue resumes.

  The peer is one Celery prefork worker with 10 processes, hiredis and default settings, except for
  --without-mingle. Redis is its broker and its result backend, and keeps every result. Celery
  cannot pause a queue, so its backlog is built in another list and renamed. Requires Python 3.15
  with venv and pip.`;

await run(comparisonOf({ name: "python", title: PYTHON.title, method: METHOD, suites: [PYTHON] }));
