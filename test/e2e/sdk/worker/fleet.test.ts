// Counts the messages and wakeups of worker processes in a fleet of 50.
import { setTimeout as sleep } from "node:timers/promises";
import { Queue } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import {
  type Rates,
  ratesOf,
  startWorker,
  workerProgram,
  type WorkerSettings,
} from "../../../../bench/fleet/worker-processes.js";
import type { Program } from "../../../../bench/measuring/program.js";
import { packageRoot } from "../../../support/built-cli.js";
import { MeshProcess } from "../../../support/mesh-process.js";
import { RawWorker } from "../../../support/raw-worker.js";
import { waitFor } from "../../../support/wait-for.js";

const OTHER_WORKERS = 46;
/** Only crash detection can move a task in time. */
const LEASE_MS = 3_600_000;
/** Longer than the period of every timer that matters. */
const WINDOW_MS = 15_000;

const PROCESSES = (
  [
    ["native", 1],
    ["native", 10],
    ["bullmq", 1],
    ["bullmq", 40],
  ] as const
).map(([kind, count]) => {
  const name = `${kind}-${count}`;
  const queues = Array.from({ length: count }, (_, number) => `${name}-${number}`);
  // How far BullMQ's own timers drift apart depends on the machine.
  const settings = { checkout: packageRoot, kind, queues, skipLockRenewal: count > 1 };
  // Forty fetch loops also wake the garbage collector's threads. A timer for each would add 8 wakeups.
  const maxWakeups = count === 40 ? 5 : 3;
  return { name, settings, maxWakeups, worker: workerProgram(), successor: workerProgram() };
});

let mesh: MeshProcess;
let nodes: string[];
let others: RawWorker[];
let keepalives: NodeJS.Timeout;

beforeAll(async () => {
  mesh = await MeshProcess.start({ config: { worker: { leaseMs: LEASE_MS } } });
  nodes = (await mesh.http.cluster()).members.map(({ address }) => address);
  others = Array.from({ length: OTHER_WORKERS }, (_, number) => {
    const worker = new RawWorker(nodes[number % nodes.length] ?? "", () => undefined);
    worker.hello({ name: `other-${number}`, types: ["other"], queues: ["other"], longLeaseMs: 0 });
    return worker;
  });
  let sequence = 0;
  keepalives = setInterval(() => {
    sequence += 1;
    for (const worker of others)
      worker.send({ $case: "keepalive", value: { sequence, steady: true } });
  }, 5_000);
}, 60_000);
afterAll(async () => {
  clearInterval(keepalives);
  for (const worker of others) worker.close();
  await Promise.all(
    PROCESSES.flatMap(({ worker, successor }) => [worker.stop(), successor.stop()]),
  );
  await mesh.close();
}, 60_000);

/** A process that has just started or got a job takes a moment to slow down, and to finish collecting garbage. */
async function settledRates(
  program: Program,
  isSettled: (rates: Rates) => boolean,
): Promise<Rates> {
  for (let windows = 1; ; windows += 1) {
    const rates = await ratesOf([program], () => sleep(WINDOW_MS));
    if (isSettled(rates) || windows === 6) return rates;
  }
}

async function addJob(kind: WorkerSettings["kind"], name: string): Promise<void> {
  if (kind === "native") {
    await mesh.http.submit({ type: "forever", queue: name });
    return;
  }
  const queue = new Queue(name, { connection: {} }, taskmeshBackend({ nodes }));
  await queue.add("forever", {}).finally(() => queue.close());
}

async function waitForStarts(program: Program, count: number): Promise<void> {
  const hasStarted = async () => (await program.request<{ started: number }>()).started === count;
  // A BullMQ worker's lease would expire after 75 s.
  await waitFor(`${count} jobs have started`, hasStarted, 40_000);
}

describe.skipIf(process.platform !== "linux")("in a fleet of 50", { timeout: 300_000 }, () => {
  const forAll = (action: (one: (typeof PROCESSES)[number]) => Promise<void>) =>
    Promise.all(PROCESSES.map(action));

  test("an idle process sends under one message a second, and rarely wakes", async () => {
    await forAll(async ({ name, settings, maxWakeups, worker }) => {
      await startWorker(worker, { ...settings, nodes });
      const idle = await settledRates(
        worker,
        (one) => one.messages < 1 && one.wakeups < maxWakeups,
      );

      expect(idle.messages, name).toBeLessThan(1);
      expect(idle.wakeups, name).toBeLessThan(maxWakeups);
    });
  });

  test("a process that runs a long job sends under four messages a second", async () => {
    await forAll(async ({ name, settings: { kind, queues }, worker }) => {
      await addJob(kind, queues.at(0) ?? "");
      await waitForStarts(worker, 1);
      const { messages } = await settledRates(worker, (one) => one.messages < 4);

      expect(messages, name).toBeLessThan(4);
      // Its three witnesses still hear from it.
      expect(messages, name).toBeGreaterThan(2);
    });
  });

  test("it starts another job, and loses both before its lease expires if it crashes", async () => {
    await forAll(async ({ settings, worker, successor }) => {
      await addJob(settings.kind, settings.queues.at(-1) ?? "");
      await waitForStarts(worker, 2);
      await startWorker(successor, { ...settings, nodes });
    });

    await forAll(({ worker }) => worker.stop());

    await forAll(({ successor }) => waitForStarts(successor, 2));
  });
});
