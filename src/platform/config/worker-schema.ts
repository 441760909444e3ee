// The `worker` section: a node's handlers, concurrency and time limits.
import { z } from "zod";
import { LEASE_LIMITS } from "../../contract/input/request-limits.js";
import { milliseconds, name, integer, nonEmpty } from "./value-types.js";

const threads = z
  .strictObject({
    max: integer(1, 256)
      .optional()
      .describe(
        "Maximum concurrent threaded tasks per node; further tasks wait. Default: the " +
          "number of CPUs, up to worker.concurrency.",
      ),
    abortGraceMs: milliseconds(0, 60_000)
      .default(1_000)
      .describe(
        "Grace period before the thread of an aborted handler is terminated. Also limits " +
          "how long the handler host may be unresponsive after one of its handlers is " +
          "aborted.",
      ),
  })
  .prefault({})
  .describe("Thread pool for CPU-bound task types.");

export const worker = z
  .strictObject({
    concurrency: integer(1, 1_000).default(20).describe("Maximum concurrent tasks per node."),
    labels: z
      .array(name)
      .max(64)
      .default([])
      .describe("Node labels, matched against a task's `requires`."),
    handlers: nonEmpty
      .optional()
      .describe(
        "Handler module, relative to the config file: `export default { type: async (task, " +
          "ctx) => result }`. Use `{ handler, thread: true }` instead of a function to run " +
          "it in its own thread.",
      ),
    builtinTypes: z
      .boolean()
      .default(false)
      .describe(
        "Run the example handlers process, sleep, fail and cpu, unless an application declares the type. True under `up`, or without a config file.",
      ),
    isolation: z
      .enum(["thread", "process"])
      .default("thread")
      .describe(
        "Whether handlers without their own thread share a thread in the node's process or " +
          "a separate process. Use a process for code that can crash it, such as native " +
          "addons.",
      ),
    maxBlockMs: milliseconds(1_000, 3_600_000)
      .default(10_000)
      .describe(
        "Terminate a handler and its attempt if it blocks the shared event loop for this " +
          "long.",
      ),
    threads,
    leaseMs: milliseconds(LEASE_LIMITS.minMs, LEASE_LIMITS.maxMs)
      .optional()
      .describe(
        "How long a worker keeps its tasks without a response from the leader, unless the worker sets its " +
          "own lease. Default: 30000, or 600 for workers that do not support long leases.",
      ),
    fastTakeover: z
      .boolean()
      .default(true)
      .describe(
        "Release the tasks of a worker soon after all its connections close. If false, they " +
          "wait until its lease expires.",
      ),
    prefetch: z
      .boolean()
      .default(true)
      .describe(
        "Assign short tasks to nodes and external workers just before a slot is free. The leader's value " +
          "applies to the whole mesh.",
      ),
    stopGraceMs: milliseconds(0, 600_000)
      .default(10_000)
      .describe(
        "How long a node waits for running tasks during graceful shutdown before releasing them.",
      ),
    drainGraceMs: milliseconds(0, 86_400_000)
      .default(60_000)
      .describe("How long a draining node waits for running tasks before releasing them."),
  })
  .prefault({});

type LeaseSetting = Pick<z.infer<typeof worker>, "leaseMs">;

/** How long a silent worker keeps its tasks. */
export function longLeaseMs({ leaseMs = 30_000 }: LeaseSetting): number {
  return leaseMs;
}

/**
 * The lease of workers that do not request a long one. It also sets the interval of probes and stall reports.
 */
export function shortLeaseMs({ leaseMs = 600 }: LeaseSetting): number {
  return leaseMs;
}
