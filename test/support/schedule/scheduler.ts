// Decides which test file starts next. A fixed number of workers would leave cores idle while files wait, and starve
// their meshes while they compute. So the longest files start first, as many as the cores can carry on average, and
// the shortest ones fill the moments in which a core is idle nevertheless.
import type { ChildProcess } from "node:child_process";
import { availableParallelism, cpus } from "node:os";
import {
  BaseSequencer,
  ForksPoolWorker,
  type PoolOptions,
  type PoolRunnerInitializer,
  type TestProject,
  type TestSpecification,
  type WorkerRequest,
  type WorkerResponse,
} from "vitest/node";
import { recordTimes, timesOf, totalSecondsOf } from "./file-times.js";
import { divideIntoShards } from "./shards.js";

/** Limits on the stored CPU use of the running files, per core: for starting a long file, and a short one. */
const MAX_LOAD = { long: 0.7, short: 1.2 };
/** A longer file would outlast the idle moment by far. */
const MAX_SHORT_SECONDS = 20;
/** If the cores stay idle for this long, the shortest file starts whatever its length. */
const LASTING_IDLE_MS = 2_000;
const CHECK_INTERVAL_MS = 250;
const MIN_IDLE_CORES = 0.5;
const POOL_NAME = "scheduled";

const secondsOf = (file: TestSpecification): number => totalSecondsOf(file.moduleId);

const coresOf = (file: TestSpecification): number => timesOf(file.moduleId)[0] / secondsOf(file);

interface Schedule {
  /** Longest first. */
  files: TestSpecification[];
  /** The last one ran a file most recently, so it has the most modules loaded. */
  waiting: ScheduledWorker[];
  readonly running: Map<ScheduledWorker, { cores: number; isLong: boolean }>;
}

// Vitest loads the configuration, and so this module, once per project.
const shared = globalThis as { testSchedule?: Schedule };
const schedule: Schedule = (shared.testSchedule ??= { files: [], waiting: [], running: new Map() });

export class LongestFirst extends BaseSequencer {
  readonly idleWatch = watchIdleCores((idleForMs) => startNext("short", idleForMs));

  override shard(files: TestSpecification[]): Promise<TestSpecification[]> {
    const { index = 1, count = 1 } = this.ctx.config.shard ?? {};
    const shards = divideIntoShards(
      files.map(({ moduleId }) => moduleId),
      count,
    );
    return Promise.resolve(files.filter(({ moduleId }) => shards[index - 1]?.includes(moduleId)));
  }

  /** Isolated files come last, because each would otherwise end a worker that has loaded its modules. */
  override sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    schedule.files = files.toSorted(
      (a, b) =>
        Number(a.project.config.isolate) - Number(b.project.config.isolate) ||
        secondsOf(b) - secondsOf(a) ||
        a.moduleId.localeCompare(b.moduleId),
    );
    return Promise.resolve([...schedule.files]);
  }
}

/**
 * Time at a low priority counts as idle, because the static checks yield it.
 * @param onIdle returns whether it has started a file
 */
function watchIdleCores(onIdle: (idleForMs: number) => boolean): NodeJS.Timeout {
  const read = () => ({
    atMs: performance.now(),
    idleMs: cpus().reduce((sum, { times }) => sum + times.idle + times.nice, 0),
  });
  let before = read();
  let lastBusy = before;
  return setInterval(() => {
    const now = read();
    const isIdleSince = ({ idleMs, atMs }: typeof now) =>
      now.idleMs - idleMs >= MIN_IDLE_CORES * (now.atMs - atMs);
    if (!isIdleSince(lastBusy)) lastBusy = now;
    if (isIdleSince(before) && onIdle(now.atMs - lastBusy.atMs)) lastBusy = now;
    before = now;
  }, CHECK_INTERVAL_MS).unref();
}

/** Returns whether a file was started. */
function startNext(length: keyof typeof MAX_LOAD, idleForMs = 0): boolean {
  const { files, waiting, running } = schedule;
  const isLong = length === "long";
  const workerFor = (file: TestSpecification) =>
    waiting.findLast(({ project }) => project === file.project);
  const file = isLong ? files.find(workerFor) : files.findLast(workerFor);
  const worker = file && workerFor(file);
  if (file === undefined || worker === undefined) return false;
  if (!isLong && secondsOf(file) > MAX_SHORT_SECONDS && idleForMs < LASTING_IDLE_MS) return false;
  const counted = [...running.values()].filter((one) => one.isLong || !isLong);
  const load = counted.reduce((sum, { cores }) => sum + cores, coresOf(file) / 2);
  if (load > MAX_LOAD[length] * availableParallelism()) return false;
  files.splice(files.indexOf(file), 1);
  waiting.splice(waiting.indexOf(worker), 1);
  running.set(worker, { cores: coresOf(file), isLong });
  worker.run(file);
  return true;
}

/** Vitest sends one request per file. Each is held back, and then runs the file of its project that is due. */
class ScheduledWorker extends ForksPoolWorker {
  override readonly name = POOL_NAME;
  readonly project: TestProject;
  #request: Extract<WorkerRequest, { type: "run" }> | undefined;
  #file = "";
  #storeTimes: (() => void) | undefined;

  constructor(options: PoolOptions) {
    super(options);
    this.project = options.project;
  }

  override async start(): Promise<void> {
    await super.start();
    this.on("message", (message: WorkerResponse) => {
      if (message.type === "testfileFinished") this.#finish();
    });
    this.on("exit", () => {
      if (schedule.running.has(this)) process.stderr.write(`the worker of ${this.#file} exited\n`);
      this.#finish();
    });
  }

  override send(message: WorkerRequest): void {
    // A single worker gets all its files in one request.
    if (message.type !== "run" || message.context.files.length !== 1) {
      super.send(message);
      return;
    }
    this.#request = message;
    schedule.waiting.push(this);
    while (startNext("long"));
  }

  run({ moduleId, testLines, testNamePattern, testIds }: TestSpecification): void {
    if (this.#request === undefined) throw new Error("the worker has no request");
    this.#file = moduleId;
    if (process.env["RECORD_TEST_TIMES"] === "true") {
      const { pid = 0 } = Reflect.get(this, "fork") as ChildProcess;
      this.#storeTimes = recordTimes(moduleId, pid);
    }
    const { context } = this.#request;
    const files = context.files.map((file) => ({
      ...file,
      filepath: moduleId,
      testLocations: testLines,
      testNamePattern,
      testIds,
    }));
    super.send({ ...this.#request, context: { ...context, files } });
  }

  #finish(): void {
    schedule.waiting = schedule.waiting.filter((worker) => worker !== this);
    if (schedule.running.delete(this)) this.#storeTimes?.();
    // By then, this worker has its next request.
    setImmediate(() => {
      while (startNext("long"));
    });
  }
}

export const scheduledPool: PoolRunnerInitializer = {
  name: POOL_NAME,
  createPoolWorker: (options) => new ScheduledWorker(options),
};
