// Decides when each test file starts: the longest first, and as many at once as keep the cores busy. A fixed number of
// workers would leave cores idle while files wait, and starve their meshes while they compute.
import type { ChildProcess } from "node:child_process";
import { availableParallelism } from "node:os";
import {
  BaseSequencer,
  ForksPoolWorker,
  type PoolRunnerInitializer,
  type TestSpecification,
  type WorkerRequest,
  type WorkerResponse,
} from "vitest/node";
import { recordTimes, timesOf } from "./file-times.js";

/** The running files may use this much per core on average. It is above 1, because their use varies. */
const LOAD_PER_CORE = 1.2;
const POOL_NAME = "scheduled";

function secondsOf(file: string): number {
  const [cpuSeconds, waitSeconds] = timesOf(file);
  return cpuSeconds + waitSeconds;
}

export class LongestFirst extends BaseSequencer {
  /** Isolated files come last, because each would otherwise end a worker that has loaded its modules. */
  override sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    return Promise.resolve(
      files.toSorted(
        (a, b) =>
          Number(a.project.config.isolate) - Number(b.project.config.isolate) ||
          secondsOf(b.moduleId) - secondsOf(a.moduleId) ||
          a.moduleId.localeCompare(b.moduleId),
      ),
    );
  }
}

interface Turn {
  readonly cores: number;
  start(): void;
}

const waiting = new Set<Turn>();
const running = new Set<Turn>();

function startWhatFits(): void {
  for (const turn of waiting) {
    const load = [...running].reduce((sum, { cores }) => sum + cores, 0);
    if (load + turn.cores / 2 > LOAD_PER_CORE * availableParallelism()) return;
    waiting.delete(turn);
    running.add(turn);
    turn.start();
  }
}

/** Holds back each request to run a file until its turn. */
class ScheduledWorker extends ForksPoolWorker {
  override readonly name = POOL_NAME;
  #turn: Turn | undefined;
  #storeTimes: (() => void) | undefined;

  override async start(): Promise<void> {
    await super.start();
    this.on("message", (message: WorkerResponse) => {
      if (message.type === "testfileFinished") this.#endTurn();
    });
    this.on("exit", () => this.#endTurn());
  }

  override send(message: WorkerRequest): void {
    const [only, ...others] = message.type === "run" ? message.context.files : [];
    if (only === undefined || others.length > 0) {
      super.send(message);
      return;
    }
    const file = only.filepath;
    this.#turn = {
      cores: timesOf(file)[0] / secondsOf(file),
      start: () => {
        if (process.env["RECORD_TEST_TIMES"] === "true") {
          const { pid = 0 } = Reflect.get(this, "fork") as ChildProcess;
          this.#storeTimes = recordTimes(file, pid);
        }
        super.send(message);
      },
    };
    waiting.add(this.#turn);
    startWhatFits();
  }

  #endTurn(): void {
    if (this.#turn === undefined) return;
    waiting.delete(this.#turn);
    if (running.delete(this.#turn)) this.#storeTimes?.();
    startWhatFits();
  }
}

export const scheduledPool: PoolRunnerInitializer = {
  name: POOL_NAME,
  createPoolWorker: (options) => new ScheduledWorker(options),
};
