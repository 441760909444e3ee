// Throughput of submitting and of draining tasks, compared with NATS JetStream.
// npm run bench -- jetstream
import { JETSTREAM } from "./headline/cases.js";
import { comparisonOf } from "./headline/comparison.js";
import { run } from "./measuring/command.js";

const METHOD = `
  Each system has a producer process and a worker process with no-op handlers, both in Node.js.
  taskmesh's worker has 100 slots. In "64", "1" and "64-10kb", the producer submits one task per call
  and awaits its acknowledgement, with 64 calls or one in flight, while the worker runs the tasks. In
  the "drain" cases, the clock starts when the paused queue resumes. "drain-batch" gives taskmesh a
  handler for batches of 50.

  JetStream is three nats-server processes with sync_interval: always, and a work-queue stream with
  three replicas in files. The producer connects to the stream's leader, and the worker to the leader
  of a durable pull consumer. The worker prefetches 1,000 messages, handles each as it arrives, and
  acknowledges it without waiting for a reply. A measurement ends when the stream is empty. JetStream
  stores no results: it deletes an acknowledged message, while taskmesh keeps the task and its result.

  nats-server must be on PATH or in Go's bin folder. To install it, run
  go install github.com/nats-io/nats-server/v2@latest`;

await run(
  comparisonOf(
    { name: "jetstream", title: JETSTREAM.title, method: METHOD, suites: [JETSTREAM] },
    { rounds: 5, warmUpMs: 3_000 },
  ),
);
