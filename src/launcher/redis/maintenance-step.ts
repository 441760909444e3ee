// Repeats one step of the maintenance, and reports it if it keeps failing. Steps run independently of each other.
import type { SupervisorProblem } from "../../contract/fitness.js";
import type { BasicLogger } from "../../platform/telemetry/logger.js";
import { messageOf } from "../../tooling/exit.js";
import { Probe } from "../children/probe.js";

/** A single failure is normal, as while files are being copied or a server restarts. */
const TOLERATED_FAILURES = 2;
const OVERDUE_MS = 30_000;

export interface StepOptions {
  readonly part: "redis" | "sentinel";
  /** Follows "cannot", such as "reload the certificates". */
  readonly goal: string;
  readonly run: () => Promise<void>;
}

export class MaintenanceStep {
  readonly #options: StepOptions;
  readonly #logger: BasicLogger;
  readonly #probe = new Probe({ check: () => this.#attempt(), overdueMs: OVERDUE_MS });
  #failures = 0;

  constructor(options: StepOptions, logger: BasicLogger) {
    this.#options = options;
    this.#logger = logger;
  }

  /** Runs until the signal aborts. */
  run(signal: AbortSignal): Promise<void> {
    return this.#probe.run(signal);
  }

  problems(): SupervisorProblem[] {
    const { part, goal } = this.#options;
    const { latest } = this.#probe;
    if (latest.kind !== "failed") return [];
    return [{ part, message: `its supervisor cannot ${goal}: ${latest.reason}` }];
  }

  async #attempt(): Promise<void> {
    const { goal, run } = this.#options;
    try {
      await run();
    } catch (error) {
      this.#failures += 1;
      if (this.#failures <= TOLERATED_FAILURES) return;
      if (this.#failures === TOLERATED_FAILURES + 1) {
        this.#logger.warn(`cannot ${goal}, and will keep trying: ${messageOf(error)}`);
      }
      throw error;
    }
    if (this.#failures > TOLERATED_FAILURES) this.#logger.info(`can ${goal} again`);
    this.#failures = 0;
  }
}
