// Tracks a run's unfinished waits. The mesh completes them while the task is suspended. While a step keeps the
// run busy they are polled here, so that a sleep or an event can win a race against that step.
import { monotonicMs, startTimer } from "../real-time.js";
import { keyOf, type StepStore, type StoredStep } from "./step-log.js";
import type { OpenWait, Suspender } from "./suspender.js";
import { unobserved } from "./timer-hook.js";

/** Returns the current state of a wait's step. */
export type FindStep = (step: Pick<StoredStep, "kind" | "name">) => Promise<StoredStep | undefined>;

export interface WatchedWait<Outcome> extends OpenWait {
  /** The `monotonicMs` time by which the wait's duration has certainly elapsed. */
  readonly dueMs?: number | undefined;
  /** Returns undefined if the wait has not finished. */
  readonly check: (find: FindStep, isDue: boolean) => Promise<Outcome | undefined>;
}

const POLL_MS = 1_000;
/** The recheck interval for a wait that is due while the run is idle, in case the run becomes busy again. */
const RECHECK_MS = 20;
/** A long step log is slow to read, so polling takes at most this fraction of the time. */
const MAX_POLL_TIME_FRACTION = 0.05;

export class OpenWaits {
  readonly #store: StepStore;
  readonly #suspender: Suspender;
  readonly #checks = new Map<
    WatchedWait<unknown>,
    (find: FindStep, isDue: boolean) => Promise<void>
  >();
  #timer: { readonly atMs: number; readonly stop: () => void } | undefined;
  #intervalMs = POLL_MS;

  constructor(store: StepStore, suspender: Suspender) {
    this.#store = store;
    this.#suspender = suspender;
  }

  /** When the earliest wait is due. */
  get dueMs(): number {
    return [...this.#checks.keys()].reduce(
      (min, { dueMs = min }) => Math.min(min, dueMs),
      Infinity,
    );
  }

  /** Resolves only if the wait finishes during this run. */
  watch<Outcome>(wait: WatchedWait<Outcome>): Promise<Outcome> {
    return new Promise((resolve, reject) => {
      this.#checks.set(wait, async (find, isDue) => {
        try {
          const outcome = await wait.check(find, isDue);
          if (outcome !== undefined && this.#remove(wait)) resolve(outcome);
        } catch (error) {
          if (this.#remove(wait)) reject(error instanceof Error ? error : new Error(String(error)));
        }
      });
      this.#suspender.waits.add(wait);
      this.#suspender.isAboutToWait = true;
      this.#suspender.check();
      this.#schedulePoll(wait.dueMs);
    });
  }

  async poll(): Promise<void> {
    this.stop();
    const startMs = monotonicMs();
    let steps: Promise<ReadonlyMap<string, StoredStep>> | undefined;
    const list = async () => new Map((await this.#store.list()).map((one) => [keyOf(one), one]));
    const find: FindStep = async (step) => (await (steps ??= list())).get(keyOf(step));
    await unobserved.all(
      Array.from(this.#checks, ([{ dueMs = Infinity }, check]) => check(find, dueMs <= startMs)),
    );
    this.#intervalMs = Math.max(POLL_MS, (monotonicMs() - startMs) / MAX_POLL_TIME_FRACTION);
    for (const { dueMs } of this.#checks.keys()) this.#schedulePoll(dueMs);
  }

  /** Drops all waits. The handler has finished, so nothing depends on them. */
  clear(): void {
    for (const wait of this.#checks.keys()) this.#remove(wait);
    this.stop();
  }

  stop(): void {
    this.#timer?.stop();
    this.#timer = undefined;
  }

  #remove(wait: WatchedWait<unknown>): boolean {
    this.#suspender.waits.delete(wait);
    return this.#checks.delete(wait);
  }

  #schedulePoll(dueMs = Infinity): void {
    const atMs = Math.min(dueMs, monotonicMs() + this.#intervalMs);
    if (this.#suspender.isSuspended || atMs >= (this.#timer?.atMs ?? Infinity)) return;
    this.stop();
    this.#timer = { atMs, stop: startTimer(atMs - monotonicMs(), () => this.#tick()) };
  }

  #tick(): void {
    this.stop();
    if (this.#suspender.isEnding) return;
    const waits = [...this.#checks.keys()];
    const nowMs = monotonicMs();
    const keepsSlot = this.#suspender.isBusy || this.#suspender.keepsSlot;
    // An idle run is about to be suspended, which a poll would only postpone.
    const shouldPoll = ({ dueMs = Infinity, sleeps, lingerMs }: WatchedWait<unknown>): boolean =>
      keepsSlot ? sleeps === undefined || dueMs <= nowMs : lingerMs !== undefined && dueMs <= nowMs;
    if (waits.some(shouldPoll)) void this.poll();
    else
      for (const { dueMs = Infinity } of waits)
        this.#schedulePoll(Math.max(dueMs, nowMs + RECHECK_MS));
  }
}
