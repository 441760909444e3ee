// CPU time per task in a handler host, compared with the node's own thread. Run npm run setup
// first.
// npm run bench -- handler-host
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { Executor } from "../src/worker/attempts/executor/executor.js";
import { NULL_PLACE } from "../src/worker/attempts/executor/handler-place.js";
import {
  createHandlerRegistry,
  type RegisteredType,
} from "../src/worker/attempts/executor/handler-registry.js";
import { HostSupervisor } from "../src/worker/supervision/host-supervisor.js";

const TASKS = 100_000;
const SLOTS = 100;
const RUNS = 5;
const DATA = JSON.stringify({ to: "someone@example.org", subject: "hello" });
const SOURCE = `
export default {
  noop: (task) => ({ to: task.data.to }),
  usage: () => { const { user, system } = process.cpuUsage(); return user + system; },
};
`;

type Place = "node" | "thread" | "process";

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-bench-"));
const userModule = path.join(folder, "handlers.mjs");
writeFileSync(userModule, SOURCE);

const silentLogger = { info: () => undefined, warn: () => undefined } as never;

async function startHost(place: Place): Promise<HostSupervisor | undefined> {
  if (place === "node") return undefined;
  return HostSupervisor.start({
    isolation: place,
    userModule,
    heapMb: 512,
    heartbeatMs: 150,
    maxBlockMs: 10_000,
    abortGraceMs: 1_000,
    logger: silentLogger,
  });
}

class Harness {
  readonly #executor: Executor;
  readonly #place: Place;
  #fence = 0;
  #onReport: (value: string) => void = () => undefined;

  constructor(place: Place, host: HostSupervisor | undefined) {
    this.#place = place;
    const noop: RegisteredType = {
      place: "node",
      handler: ({ data }) => ({ to: (data as { readonly to: string }).to }),
    };
    const hosted: RegisteredType = { place: "host" };
    this.#executor = new Executor({
      slots: SLOTS,
      handlers: createHandlerRegistry(
        new Map([
          ["noop", host === undefined ? noop : hosted],
          ["usage", hosted],
        ]),
      ),
      places: { thread: NULL_PLACE, host: host ?? NULL_PLACE },
      report: ({ outcome }) => {
        if (outcome?.$case !== "result") throw new Error(JSON.stringify(outcome));
        this.#onReport(outcome.value);
      },
    });
  }

  /** Microseconds of CPU time per task. */
  async measureCostUs(): Promise<number> {
    const before = await this.#cpuTimeUs();
    await new Promise<void>((resolve) => {
      let started = 0;
      let finished = 0;
      this.#onReport = () => {
        finished += 1;
        if (started < TASKS) this.#start("noop", (started += 1));
        if (finished === TASKS) resolve();
      };
      while (started < SLOTS) this.#start("noop", (started += 1));
    });
    return ((await this.#cpuTimeUs()) - before) / TASKS;
  }

  stop(): Promise<void> {
    return this.#executor.stop(0);
  }

  #start(type: string, id: number): void {
    this.#fence += 1;
    this.#executor.run({
      taskId: `01J0000000000000000${id}`,
      fence: this.#fence,
      type,
      dataJson: DATA,
      attempt: 1,
      maxAttempts: 1,
      timeoutMs: 0,
      queue: "default",
      priority: 5,
      traceparent: "",
      after: [],
      metadata: {},
    });
  }

  /** CPU time of this process and its threads, plus that of the host if it is a separate process. */
  async #cpuTimeUs(): Promise<number> {
    const { user, system } = process.cpuUsage();
    if (this.#place !== "process") return user + system;
    const child = await new Promise<string>((resolve) => {
      this.#onReport = resolve;
      this.#start("usage", 0);
    });
    return user + system + Number(child);
  }
}

for (const place of ["node", "thread", "process"] as const) {
  const harness = new Harness(place, await startHost(place));
  const runs: number[] = [];
  for (let run = 0; run < RUNS; run += 1) runs.push(await harness.measureCostUs());
  await harness.stop();
  // Take the fastest run, because other load on the machine can only add time.
  process.stdout.write(`${place.padEnd(8)} ${Math.min(...runs).toFixed(1)} µs per task\n`);
}
rmSync(folder, { recursive: true, force: true });
