// An event loop in virtual time. While it is installed, it replaces the process's timers, clocks and randomness.
import crypto from "node:crypto";
import { syncBuiltinESMExports } from "node:module";
import timers from "node:timers/promises";
import { Prng } from "../raft/prng.js";

const EPOCH_MS = 1_750_000_000_000;
/** More events than this without any time passing are a busy loop. */
const MAX_EVENTS_PER_INSTANT = 20_000;

class Timer {
  isCleared = false;

  constructor(
    public atMs: number,
    readonly fire: () => Promise<void> | void,
    readonly everyMs?: number,
  ) {}

  unref(): this {
    return this;
  }
}

export class VirtualTime {
  elapsedMs = 0;
  random = new Prng(0);
  /** The next timer is last. Timers of the same instant fire in the order in which they were set. */
  readonly #timers: Timer[] = [];

  readonly now = (): number => EPOCH_MS + this.elapsedMs;

  /** If `fire` returns a promise, time is frozen and nothing else runs until it resolves. */
  after(delayMs: number, fire: Timer["fire"], everyMs?: number): Timer {
    return this.#insert(new Timer(this.elapsedMs + Math.ceil(delayMs), fire, everyMs));
  }

  sleep(delayMs: number): Promise<void> {
    return new Promise((resolve) => this.after(delayMs, resolve));
  }

  async advance(ms: number): Promise<void> {
    const untilMs = this.elapsedMs + ms;
    for (let events = 0; ; events += 1) {
      while (this.#timers.at(-1)?.isCleared === true) this.#timers.pop();
      // A tick that is queued from a microtask runs after all other microtasks.
      await Promise.resolve();
      await new Promise((resolve) => process.nextTick(resolve));
      const timer = this.#timers.at(-1);
      if (timer === undefined || timer.atMs > untilMs) break;
      this.#timers.pop();
      if (timer.isCleared) continue;
      if (timer.atMs > this.elapsedMs) events = 0;
      if (events > MAX_EVENTS_PER_INSTANT) throw new Error("a busy loop keeps time from passing");
      this.elapsedMs = timer.atMs;
      if (timer.everyMs !== undefined) {
        timer.atMs += timer.everyMs;
        this.#insert(timer);
      }
      await timer.fire();
    }
    this.elapsedMs = untilMs;
  }

  /** Returns a function that restores the originals. */
  install(): () => void {
    type Callback = (...args: unknown[]) => unknown;
    const clear = (timer?: Timer): void => {
      if (timer) timer.isCleared = true;
    };
    const restorers = [
      replace(globalThis, {
        setTimeout: (fire: Callback, ms = 1, ...args: unknown[]) =>
          this.after(Math.max(1, ms), () => void fire(...args)),
        setInterval: (fire: Callback, ms: number) => this.after(ms, () => void fire(), ms),
        setImmediate: (fire: Callback) => this.after(0, () => void fire()),
        clearTimeout: clear,
        clearInterval: clear,
        clearImmediate: clear,
      }),
      replace(timers, {
        setTimeout: (ms: number) => this.sleep(Math.max(1, ms)),
        setImmediate: () => this.sleep(0),
      }),
      replace(Date, { now: this.now }),
      replace(performance, { now: () => this.elapsedMs }),
      replace(Math, { random: () => this.random.float() }),
      replace(crypto, {
        randomUUID: () => `${this.random.uint32()}-${this.random.uint32()}`.padEnd(36, "-"),
        randomInt: (bound: number) => this.random.below(bound),
      }),
      replace(globalThis.crypto, {
        getRandomValues: (bytes: Uint8Array) => bytes.set(bytes.map(() => this.random.below(256))),
      }),
    ];
    syncBuiltinESMExports();
    return () => {
      for (const restore of restorers) restore();
      syncBuiltinESMExports();
    };
  }

  #insert(timer: Timer): Timer {
    this.#timers.splice(this.#timers.findLastIndex(({ atMs }) => atMs > timer.atMs) + 1, 0, timer);
    return timer;
  }
}

function replace(target: object, replacements: object): () => void {
  const originals = Object.keys(replacements).map((name) => [
    name,
    Reflect.get(target, name) as unknown,
  ]);
  Object.assign(target, replacements);
  return () => void Object.assign(target, Object.fromEntries(originals));
}
