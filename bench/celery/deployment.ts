// A Celery producer and its workers on one broker.
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { CACHE_FOLDER } from "../headline/environments.js";
import { Program } from "../measuring/program.js";

const folder = new URL(".", import.meta.url);
/** Celery's default pool has ten connections. */
const BACKLOG_THREADS = 10;
/** The share of a backlog that a new worker runs before the clock starts. */
const WARM_UP_SHARE = 0.1;
/** Tasks log their own times, so polling can be rare. */
const POLL_MS = 100;
const TIMEOUT_MS = 120_000;
/** One second of a steady load shows that its producer and worker are ready. */
const READY_TASKS = 20;

/** Shared, because two deployments can use the same broker. */
let queueCount = 0;

export type TaskType = "noop" | "sleep_10ms" | "hold";

export interface Settings {
  readonly python: string;
  readonly concurrency: number;
  readonly acksLate?: true;
}

export interface Broker {
  readonly url: string;
  /** Celery settings. */
  readonly config?: object;
  /** Arguments of `apply_async`, for the timeouts that have no setting. */
  readonly publishOptions?: object;
}

export interface SteadyLoad {
  readonly queue: string;
  finishTimesMs(): readonly number[];
  failedCalls(): number;
  stop(): Promise<void>;
}

export interface Takeover {
  readonly killedAtMs: number;
  /** From the kill until the task started again. Undefined if it has not. */
  seconds(): number | undefined;
  stop(): Promise<void>;
}

interface WorkerOptions {
  readonly otherQueues?: readonly string[];
  readonly flags?: readonly string[];
}

export class Deployment {
  readonly #settings: Settings;
  readonly #env: NodeJS.ProcessEnv;
  readonly #producer: Program;
  readonly #programs: Program[] = [];
  readonly #logs: string;

  constructor(
    readonly name: string,
    broker: Broker,
    settings: Settings,
  ) {
    this.#settings = settings;
    this.#env = {
      CELERY_BROKER_URL: broker.url,
      BENCH_CONFIG: JSON.stringify(broker.config ?? {}),
      BENCH_PUBLISH_OPTIONS: JSON.stringify(broker.publishOptions ?? {}),
      BENCH_ACKS_LATE: String(settings.acksLate),
    };
    this.#producer = new Program("producer", { folder, env: this.#env });
    mkdirSync(CACHE_FOLDER, { recursive: true });
    this.#logs = mkdtempSync(path.join(CACHE_FOLDER, "celery-"));
  }

  /** The duration of consecutive `delay()` calls, on a queue without workers. */
  delaysMs(calls: number): Promise<readonly number[]> {
    return this.#submit("noop", this.#newQueue(), calls);
  }

  /** The tasks per second with which one prefork worker drains a backlog. */
  async throughput(
    type: TaskType,
    tasks: number,
    producerThreads = BACKLOG_THREADS,
  ): Promise<number> {
    const queue = this.#newQueue();
    await this.#submit(type, queue, tasks, producerThreads);
    const worker = await this.#startWorker(queue, this.#settings.concurrency);
    await this.#waitForTasks(queue, tasks);
    await worker.stop();
    const timesMs = this.#timesMs(queue).slice(tasks * WARM_UP_SHARE, tasks);
    return (1_000 * (timesMs.length - 1)) / (Math.max(...timesMs) - Math.min(...timesMs));
  }

  /** Kills a worker in an `acks_late` task, while a second worker is idle. */
  async killWorker(): Promise<Takeover> {
    const [queue, probes] = [this.#newQueue(), this.#newQueue()];
    await this.#submit("hold", queue, 1);
    const victim = await this.#startWorker(queue, 1);
    await this.#waitForTasks(queue, 1);
    // Only the survivor consumes this task, which shows that it is ready.
    await this.#submit("noop", probes, 1);
    const survivor = await this.#startWorker(probes, 1, { otherQueues: [queue] });
    await this.#waitForTasks(probes, 1);
    const killedAtMs = Date.now();
    await victim.stop();
    return {
      killedAtMs,
      seconds: () => {
        const [, restartedAtMs] = this.#timesMs(probes);
        return restartedAtMs === undefined ? undefined : (restartedAtMs - killedAtMs) / 1_000;
      },
      stop: () => survivor.stop(),
    };
  }

  /** Starts a worker, and a separate producer, whose calls may block for as long as it runs. */
  async startSteadyLoad(): Promise<SteadyLoad> {
    const queue = this.#newQueue();
    const failures = `${queue}-failures`;
    writeFileSync(path.join(this.#logs, failures), "");
    const producer = this.#newProgram("producer", failures);
    await producer.run(this.#settings.python, "application.py", queue);
    const worker = await this.#startWorker(queue, this.#settings.concurrency);
    await this.#waitForTasks(queue, 1);
    await this.#waitForTasks(queue, this.#timesMs(queue).length + READY_TASKS);
    return {
      queue,
      finishTimesMs: () => this.#timesMs(queue),
      failedCalls: () => this.#timesMs(failures).length,
      stop: async () => {
        await Promise.all([producer.stop(), worker.stop()]);
      },
    };
  }

  /** Starts a worker without heartbeats, and returns a function that runs one task on it. */
  async startSilentWorker(): Promise<(type: TaskType) => Promise<void>> {
    const queue = this.#newQueue();
    await this.#startWorker(queue, 1, { flags: ["--without-heartbeat"] });
    let tasks = 0;
    const runTask = async (type: TaskType): Promise<void> => {
      await this.#submit(type, queue, 1);
      await this.#waitForTasks(queue, ++tasks);
    };
    await runTask("noop");
    return runTask;
  }

  /** Starts one worker after another, which spreads their heartbeats. A task shows that each is ready. */
  async startIdleWorkers(count: number): Promise<void> {
    for (let started = 0; started < count; started += 1) {
      const queue = this.#newQueue();
      await this.#submit("noop", queue, 1);
      await this.#startWorker(queue, 1);
      await this.#waitForTasks(queue, 1);
    }
  }

  async stop(): Promise<void> {
    await Promise.all([this.#producer, ...this.#programs].map((program) => program.stop()));
    rmSync(this.#logs, { recursive: true });
  }

  /** Each measurement has its own queue, so that it inherits no unacknowledged tasks. */
  #newQueue(): string {
    queueCount += 1;
    const queue = `bench-${queueCount}`;
    writeFileSync(path.join(this.#logs, queue), "");
    return queue;
  }

  async #submit(
    type: TaskType,
    queue: string,
    tasks: number,
    threads = 1,
  ): Promise<readonly number[]> {
    await this.#producer.run(this.#settings.python, "application.py");
    return this.#producer.request({ type, queue, tasks, threads });
  }

  /** The worker logs all of its tasks under `queue`. */
  async #startWorker(
    queue: string,
    concurrency: number,
    { otherQueues = [], flags = [] }: WorkerOptions = {},
  ): Promise<Program> {
    const worker = this.#newProgram("worker", queue);
    const command = ["-m", "celery", "-A", "application", "worker", "--without-mingle"];
    const options = ["-n", queue, "-c", String(concurrency), "-Q", [queue, ...otherQueues].join()];
    await worker.run(this.#settings.python, ...command, ...options, ...flags);
    return worker;
  }

  #newProgram(name: string, log: string): Program {
    const env = { ...this.#env, BENCH_LOG: path.join(this.#logs, log) };
    const program = new Program(name, { folder, env });
    this.#programs.push(program);
    return program;
  }

  #timesMs(queue: string): readonly number[] {
    return readFileSync(path.join(this.#logs, queue), "utf8").split("\n").slice(0, -1).map(Number);
  }

  async #waitForTasks(queue: string, tasks: number): Promise<void> {
    const deadlineMs = Date.now() + TIMEOUT_MS;
    for (let ran = 0; ran < tasks; ran = this.#timesMs(queue).length) {
      if (Date.now() > deadlineMs)
        throw new Error(`${this.name} ran only ${ran} of ${tasks} tasks`);
      await sleep(POLL_MS);
    }
  }
}
