// Named limits and the settings of single keys, with the state of their rates. Like the settings of queues, they
// change only by applying the log, so they stay exact across a leader change.
import type { Assignment, ConfigureLimitCommand } from "../../gen/mesh/v1/command.js";
import type { Limit, LimitRecord } from "../../gen/mesh/v1/limit.js";
import { afterRateChange, afterStart, nextStartMs, type RateState, UNUSED_RATE } from "./gcra.js";
import { RateWindow } from "./rate-window.js";

/** The queue of a key's settings that apply to all queues together. */
export const ALL_QUEUES = "";

export const NO_LIMIT: Limit = {
  concurrency: 0,
  rate: undefined,
  weight: 0,
  paused: false,
  blockedUntilMs: 0,
};

/** A limit, and how much of its rate is used. */
export class Allowance {
  limit = NO_LIMIT;
  pace: RateState = UNUSED_RATE;

  /** @param window only a named limit has one */
  constructor(
    readonly queue: string,
    readonly window?: RateWindow,
  ) {}

  /** The earliest time at which the even spacing of the rate allows another start. */
  get nextStartMs(): number {
    const { rate } = this.limit;
    return rate === undefined ? 0 : nextStartMs(rate, this.pace);
  }

  /** The earliest time at which a start with this amount keeps every period within the count. */
  fitsAtMs(amount: number): number {
    const { rate } = this.limit;
    return (rate && this.window?.fitsAtMs(rate, amount)) ?? 0;
  }

  take(amount: number, atMs: number): void {
    const { rate } = this.limit;
    if (rate === undefined) return;
    this.pace = afterStart(rate, this.pace, atMs, amount);
    this.window?.take(rate, amount, atMs);
  }

  change({ fields, limit = NO_LIMIT, blockMs }: ConfigureLimitCommand, atMs: number): void {
    const before = this.limit;
    const changes = Object.entries(limit).filter(([field]) => fields.includes(field));
    this.limit = { ...before, ...Object.fromEntries(changes) };
    if (blockMs !== undefined)
      this.limit.blockedUntilMs = blockMs && Math.max(before.blockedUntilMs, atMs + blockMs);
    const { rate } = this.limit;
    this.pace = afterRateChange(before.rate, rate, this.pace, atMs);
    if (rate !== undefined && rate.perMs !== before.rate?.perMs) this.window?.shorten(rate, atMs);
  }
}

const NO_ALLOWANCES: readonly Allowance[] = [];

export class LimitTable {
  readonly #byName = new Map<string, Allowance>();
  /** A key has settings in few queues, and a list takes a fraction of the memory of a map. */
  readonly #byKey = new Map<string, readonly Allowance[]>();
  #keySettingCount = 0;
  #sortedKeys: readonly string[] | undefined;

  get isEmpty(): boolean {
    return this.#byName.size === 0 && this.#byKey.size === 0;
  }

  /** Each key counts once for every queue in which it has settings. */
  get keySettingCount(): number {
    return this.#keySettingCount;
  }

  get named(): ReadonlyMap<string, Allowance> {
    return this.#byName;
  }

  /** The keys that have settings. */
  sortedKeys(): readonly string[] {
    return (this.#sortedKeys ??= [...this.#byKey.keys()].sort());
  }

  allOfKey(key: string): readonly Allowance[] {
    return this.#byKey.get(key) ?? NO_ALLOWANCES;
  }

  /** @param queue `ALL_QUEUES` for the settings that apply to all together */
  ofKey(key: string, queue: string): Allowance | undefined {
    for (const allowance of this.allOfKey(key)) if (allowance.queue === queue) return allowance;
    return undefined;
  }

  isPaused(key: string, queue: string): boolean {
    return this.allOfKey(key).some((one) => one.limit.paused && appliesIn(one, queue));
  }

  /** Applies a command at `atMs`. A key's settings are removed once they are empty, but a named limit stays. */
  configure(command: ConfigureLimitCommand, atMs: number): void {
    const { name, removes, blockMs } = command;
    if (name === "") this.#configureKey(command, atMs);
    else if (removes) this.#byName.delete(name);
    else if (blockMs === undefined || this.#byName.has(name)) {
      const allowance = this.#byName.get(name) ?? new Allowance(ALL_QUEUES, new RateWindow());
      allowance.change(command, atMs);
      this.#byName.set(name, allowance);
    }
  }

  removeQueue(queue: string): void {
    for (const [key, allowances] of this.#byKey) {
      if (this.ofKey(key, queue) === undefined) continue;
      this.#setKey(
        key,
        allowances.filter((one) => one.queue !== queue),
      );
    }
  }

  /** Charges a start to the rates of its key and of the limits that it uses. */
  recordStart(
    { queue, concurrencyKey, uses }: Pick<Assignment, "queue" | "concurrencyKey" | "uses">,
    atMs: number,
  ): void {
    for (const { name, amount } of uses?.items ?? []) this.#byName.get(name)?.take(amount, atMs);
    if (concurrencyKey === undefined) return;
    for (const one of this.allOfKey(concurrencyKey)) if (appliesIn(one, queue)) one.take(1, atMs);
  }

  toSnapshot(): LimitRecord[] {
    const records: LimitRecord[] = [];
    const add = (name: string, key: string, { queue, limit, pace, window }: Allowance): void => {
      const { wholeMs: rateWholeMs, parts: rateParts } = pace;
      const recent = [...(window?.uses ?? [])];
      records.push({ name, key, queue, limit, rateWholeMs, rateParts, recent });
    };
    for (const [name, allowance] of this.#byName) add(name, "", allowance);
    for (const [key, allowances] of this.#byKey) for (const one of allowances) add("", key, one);
    return records;
  }

  restore(records: readonly LimitRecord[]): void {
    this.#byName.clear();
    this.#byKey.clear();
    this.#keySettingCount = 0;
    this.#sortedKeys = undefined;
    for (const { name, key, queue, limit = NO_LIMIT, rateWholeMs, rateParts, recent } of records) {
      const allowance = new Allowance(queue, name === "" ? undefined : new RateWindow(recent));
      allowance.limit = limit;
      allowance.pace = { wholeMs: rateWholeMs, parts: rateParts };
      if (name === "") this.#setKey(key, [...this.allOfKey(key), allowance]);
      else this.#byName.set(name, allowance);
    }
  }

  #configureKey(command: ConfigureLimitCommand, atMs: number): void {
    const { key, queues, everywhere, removes } = command;
    const added = queues.filter((queue) => this.ofKey(key, queue) === undefined);
    const kept: Allowance[] = [];
    for (const one of [...this.allOfKey(key), ...added.map((queue) => new Allowance(queue))]) {
      const isSelected = everywhere || queues.includes(one.queue);
      if (isSelected) one.change(command, atMs);
      if (!(isSelected && removes) && (one.limit.paused || hasLimits(one.limit))) kept.push(one);
    }
    this.#setKey(key, kept);
  }

  #setKey(key: string, allowances: readonly Allowance[]): void {
    const countBefore = this.allOfKey(key).length;
    this.#keySettingCount += allowances.length - countBefore;
    if (countBefore === 0 || allowances.length === 0) this.#sortedKeys = undefined;
    if (allowances.length === 0) this.#byKey.delete(key);
    else this.#byKey.set(key, allowances);
  }
}

/** Whether a key's settings apply to its tasks in the queue. */
export function appliesIn(allowance: Allowance, queue: string): boolean {
  return allowance.queue === queue || allowance.queue === ALL_QUEUES;
}

export function hasLimits({ concurrency, rate, weight }: Limit): boolean {
  return concurrency > 0 || rate !== undefined || weight > 0;
}
