// Reports the native timers of Bun and Deno, whose async hooks cannot intercept them.
import { AsyncResource } from "node:async_hooks";
import { syncBuiltinESMExports } from "node:module";

/** The fields of Node's `Timeout`. Clearing a timer sets its callback to null. */
export interface Timeout {
  readonly _idleTimeout: number;
  _onTimeout: ((...args: unknown[]) => void) | null;
}

export type Callee = (...args: never[]) => unknown;

export interface TimerInterceptor {
  /** Whether the calling code belongs to a handler. Other code gets the unchanged timers. */
  readonly isObserved: () => boolean;
  /** @param callee the outermost function on the stack that belongs to this module */
  readonly intercept: (timeout: Timeout, callee: Callee) => void;
}

type Method = (...args: unknown[]) => unknown;
type Report = (delay: unknown, callback: Method) => Timeout;
/** Replaces a handler's call of a function that starts a timer. */
type Starter = (start: Method, args: unknown[], report: Report) => unknown;

const MAX_DELAY_MS = 2_147_483_647;

/** Deno reads a timer's callback before it calls the hooks, in a method that all but `AbortSignal.timeout` use. */
export function wrapDenoTimers(interceptor: TimerInterceptor): void {
  const prototype = timeoutPrototype();
  for (const key of Object.getOwnPropertySymbols(prototype)) {
    if (key.description !== "createTimer") continue;
    wrap(prototype, key, function createTimer(create, timeout, args) {
      interceptor.intercept(timeout as Timeout, createTimer);
      return create.apply(timeout, args);
    });
  }
  wrapStarter(interceptor, AbortSignal, "timeout", startSignal);
}

/** Bun's timers share no JavaScript code, so each function needs a wrapper. */
export function wrapBunTimers(interceptor: TimerInterceptor): void {
  const timers = process.getBuiltinModule("node:timers");
  const promises = process.getBuiltinModule("node:timers/promises");
  for (const owner of [globalThis, timers]) {
    for (const kind of ["Timeout", "Interval"]) {
      wrapStarter(interceptor, owner, `set${kind}`, startCallback);
      wrap(owner, `clear${kind}`, (clear, _, [timer]) => clear(reportCleared(timer)));
    }
  }
  for (const key of ["close", Symbol.dispose])
    wrap(timeoutPrototype(), key, (close, timer) => close.call(reportCleared(timer)));
  wrapStarter(interceptor, promises, "setTimeout", startPromise);
  wrapStarter(interceptor, promises, "setInterval", (start, args) => {
    const ticks = (start(...args) as AsyncIterable<unknown>)[Symbol.asyncIterator]();
    let tickCount = 0;
    wrapStarter(interceptor, ticks, "next", (next, _, report) =>
      (tickCount += 1) === 1 ? startPromise(() => next(), args, report) : next(),
    );
    return Object.assign(ticks, { [Symbol.asyncIterator]: () => ticks });
  });
  wrapStarter(interceptor, promises.scheduler, "wait", startPromise);
  wrapStarter(interceptor, Reflect.get(globalThis, "Bun") as object, "sleep", startPromise);
  wrapStarter(interceptor, AbortSignal, "timeout", startSignal);
  syncBuiltinESMExports();
}

function timeoutPrototype(): object {
  const timer = setTimeout(() => undefined, 1);
  clearTimeout(timer);
  return Object.getPrototypeOf(timer) as object;
}

function wrap(
  owner: object,
  key: PropertyKey,
  apply: (original: Method, receiver: unknown, args: unknown[]) => unknown,
): void {
  const original: unknown = Reflect.get(owner, key);
  if (typeof original === "function")
    Reflect.set(owner, key, new Proxy(original as Method, { apply }));
}

function wrapStarter(
  interceptor: TimerInterceptor,
  owner: object,
  key: string,
  starter: Starter,
): void {
  wrap(owner, key, function startTimer(start, receiver, args) {
    if (!interceptor.isObserved()) return start.apply(receiver, args);
    const reported: Timeout[] = [];
    const result = starter(start.bind(receiver), args, (delay, callback) => {
      const timeout = { _idleTimeout: delayMsOf(delay), _onTimeout: callback };
      reported.push(timeout);
      return timeout;
    });
    for (const timeout of reported) interceptor.intercept(timeout, startTimer);
    return result;
  });
}

/** Follows Node's rule, so that a timer has the same key on every runtime. `Bun.sleep` also accepts a date. */
function delayMsOf(delay: unknown): number {
  const delayMs = Number(delay) - (delay instanceof Date ? Date.now() : 0);
  return delayMs >= 1 && delayMs <= MAX_DELAY_MS ? delayMs : 1;
}

/** The reported timers whose callback has not run, by ID, because `clearTimeout` also accepts an ID. */
const pending = new Map<number, Timeout>();

function startCallback(start: Method, args: unknown[], report: Report): unknown {
  const [callback, delay, ...values] = args;
  if (typeof callback !== "function") return start(...args);
  const timer = start(() => timeout._onTimeout?.(), delay);
  const id = Number(timer);
  const timeout: Timeout = report(delay, () => {
    pending.delete(id);
    Reflect.apply(callback, timer, values);
  });
  pending.set(id, timeout);
  return timer;
}

/** Returns its argument. */
function reportCleared(timer: unknown): unknown {
  if (pending.size === 0) return timer;
  const id = Number(timer);
  const timeout = pending.get(id);
  pending.delete(id);
  if (timeout !== undefined) timeout._onTimeout = null;
  return timer;
}

function startPromise(start: Method, args: unknown[], report: Report): Promise<unknown> {
  const due = start(...args) as Promise<unknown>;
  return new Promise((resolve) => {
    const timeout = report(args[0], resolve);
    due.then(
      (value) => timeout._onTimeout?.(value),
      () => {
        timeout._onTimeout = null;
        resolve(due);
      },
    );
  });
}

function startSignal(start: Method, args: unknown[], report: Report): AbortSignal {
  const due = start(...args) as AbortSignal;
  const controller = new AbortController();
  const timeout = report(args[0], () => controller.abort(due.reason));
  due.addEventListener(
    "abort",
    AsyncResource.bind(() => timeout._onTimeout?.()),
  );
  return controller.signal;
}
