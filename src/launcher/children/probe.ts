// Repeats a check in the background and keeps its latest result, so that a reader never waits for a check that hangs.
import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { messageOf } from "../../tooling/exit.js";

const CHECK_EVERY_MS = 1_000;
/** The time limit of each step of a check, such as connecting. */
export const ASK_TIMEOUT_MS = 2_000;
/** Backs up the limits of the steps, because file operations have none. */
const OVERDUE_MS = 3_000;

export type Checked<T> =
  | { readonly kind: "unchecked" }
  | { readonly kind: "passed"; readonly value: T }
  | { readonly kind: "failed"; readonly reason: string };

export interface ProbeOptions<T> {
  /** Calls never overlap. */
  readonly check: () => Promise<T>;
  /** Identifies what is checked, such as a process. A result counts only while this stays the same. */
  readonly subject?: () => unknown;
  /** How long a passed check stays valid. A failed one is repeated after a second. */
  readonly everyMs?: number;
  readonly overdueMs?: number;
}

export class Probe<T> {
  readonly #options: ProbeOptions<T>;
  #result: Checked<T> = { kind: "unchecked" };
  #subject: unknown;
  #inFlightSinceMs = Infinity;

  constructor(options: ProbeOptions<T>) {
    this.#options = options;
  }

  get latest(): Checked<T> {
    const { subject, overdueMs = OVERDUE_MS } = this.#options;
    if (performance.now() - this.#inFlightSinceMs > overdueMs) {
      return { kind: "failed", reason: `no result within ${overdueMs / 1_000} s` };
    }
    return subject?.() === this.#subject ? this.#result : { kind: "unchecked" };
  }

  /** Undefined unless the latest check passed. */
  get value(): T | undefined {
    return valueOf(this.latest);
  }

  /** Runs until the signal aborts. */
  async run(signal: AbortSignal): Promise<void> {
    const { everyMs = CHECK_EVERY_MS } = this.#options;
    // More probes share a signal than Node.js expects, and each has only one listener.
    setMaxListeners(0, signal);
    let checkedAtMs = -Infinity;
    while (!signal.aborted) {
      const isValid = this.latest.kind === "passed" && performance.now() - checkedAtMs < everyMs;
      if (!isValid || everyMs === CHECK_EVERY_MS) {
        await this.#checkOnce();
        checkedAtMs = performance.now();
      }
      await pause(CHECK_EVERY_MS, signal);
    }
  }

  async #checkOnce(): Promise<void> {
    const subject = this.#options.subject?.();
    this.#inFlightSinceMs = performance.now();
    try {
      this.#result = { kind: "passed", value: await this.#options.check() };
    } catch (error) {
      this.#result = { kind: "failed", reason: messageOf(error) };
    }
    this.#subject = subject;
    this.#inFlightSinceMs = Infinity;
  }
}

export function valueOf<T>(checked: Checked<T>): T | undefined {
  return checked.kind === "passed" ? checked.value : undefined;
}

/** Resolves early if the signal aborts. */
function pause(ms: number, signal: AbortSignal): Promise<void> {
  return sleep(ms, undefined, { signal }).catch(() => undefined);
}
