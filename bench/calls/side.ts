// One interface on one system: a process that runs serve.mjs or serve.py.
import { printError } from "../../src/cli/terminal/output.js";
import { Program } from "../measuring/program.js";
import { spreadOf } from "../measuring/statistics.js";

const STALL_TIMEOUT_MS = 120_000;

export interface CaseNames {
  /** Run on each size of queue. */
  readonly sized: readonly string[];
  /** Run once, because they use no queue or an empty one. */
  readonly unsized: readonly string[];
}

/** Wraps the timed part of a turn. */
export type Observer = (timed: () => Promise<void>) => Promise<void>;

/** A call or its preparation has failed. The other cases can still run. */
export class CaseError extends Error {}

export class Side extends Program {
  constructor(name: string, env: NodeJS.ProcessEnv) {
    super(name, { folder: new URL(".", import.meta.url), env });
  }

  list(): Promise<CaseNames> {
    return this.#send({ command: "list" });
  }

  /** Later cases use a queue of this size. */
  async fill(jobs: number): Promise<void> {
    await this.#send({ command: "fill", jobs });
  }

  /** Returns the median duration of consecutive calls, in milliseconds. */
  async time(name: string, calls: number, observe: Observer = (timed) => timed()): Promise<number> {
    let durationsMs: readonly number[] = [];
    try {
      await this.#send({ command: "prepare", name, calls });
      await observe(async () => {
        ({ durationsMs } = await this.#send<{ durationsMs: number[] }>({ command: "time", name }));
      });
    } finally {
      await this.#send({ command: "cleanUp" });
    }
    return spreadOf(durationsMs).median;
  }

  async #send<Response>(request: object): Promise<Response> {
    const timer = setTimeout(() => {
      printError(`${this.name} has stalled in ${JSON.stringify(request)}`);
      void this.stop();
    }, STALL_TIMEOUT_MS);
    const response = await this.request<Response & { readonly error?: string }>(request).finally(
      () => clearTimeout(timer),
    );
    if (response.error !== undefined) throw new CaseError(`${this.name}: ${response.error}`);
    return response;
  }
}
