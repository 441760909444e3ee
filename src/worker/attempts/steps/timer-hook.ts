// Intercepts the native timers that a handler starts: setTimeout, setInterval, timers/promises and
// AbortSignal.timeout. An async hook slows every promise in the thread, so it is enabled only on demand.
// It also reports the handler's calls of Promise.race and Promise.any, which no hook can identify.
import { AsyncLocalStorage, AsyncResource, createHook } from "node:async_hooks";
import v8 from "node:v8";
import { afterMicrotasks } from "../builtins.js";
import { RUNTIME } from "../runtime.js";
import { type Callee, type Timeout, wrapBunTimers, wrapDenoTimers } from "./timer-wrappers.js";

export interface TimerListener {
  /** The timer is due for the first time. `fire` runs its callback, and returns whether it settled a promise. */
  onDue(fire: () => boolean): void;
  onCleared(): void;
}

/** Returns undefined to leave the timer alone. `isLibrary` must be called synchronously. */
export type TimerObserver = (
  delayMs: number,
  isLibrary: () => boolean,
) => TimerListener | undefined;

export interface HandlerObserver {
  readonly onTimer: TimerObserver;
  readonly onRace: (
    result: Promise<unknown>,
    members: readonly unknown[],
    isLibrary: () => boolean,
  ) => void;
  /** Called for Promise.all and Promise.allSettled. `members` is undefined unless they are an array. */
  readonly onJoin: (result: Promise<unknown>, members: readonly unknown[] | undefined) => void;
}

const TIMER_MODULE =
  /^(?:node:|ext:deno_node\/)(?:internal\/)?(?:timers|async_hooks|abort_controller)|^native$/;
export const RUNTIME_MODULE = /^(?:node|ext|bun|internal):/;
export const PACKAGE = /[\\/]node_modules[\\/]/;
const CALLER_DEPTH = 10;

const observers = new AsyncLocalStorage<HandlerObserver | undefined>();
const hook = RUNTIME === "node" ? createHook({ init }) : undefined;
let userCount = 0;
let observesRaces = false;

// This cannot wait for the first handler, because a module may keep a timer function, as with `promisify`.
if (RUNTIME !== "node") {
  const wrapTimers = RUNTIME === "bun" ? wrapBunTimers : wrapDenoTimers;
  wrapTimers({ isObserved: () => observers.getStore() !== undefined, intercept });
}

/** Enables the hook until the returned function is called. */
export function enableTimerHook(): () => void {
  userCount += 1;
  hook?.enable();
  return () => {
    if ((userCount -= 1) > 0) return;
    hook?.disable();
    observers.disable();
  };
}

/** Reports the timers of `code` and of all that follows from it. Without an observer, it hides them. */
export function observeTimers<Value>(
  observer: HandlerObserver | undefined,
  code: () => Value,
): Value {
  return observers.getStore() === observer ? code() : observers.run(observer, code);
}

interface EarlyTimer {
  readonly delayMs: number;
  readonly isLibrary: boolean;
  isInCurrentTurn: boolean;
  listener?: TimerListener | undefined;
}

/**
 * Holds the timers that a handler starts before its first call. Most handlers never make one, so this uses no
 * built-ins that another handler may have replaced.
 */
export class EarlyTimers {
  #live: Record<number, EarlyTimer> = {};
  #count = 0;

  add(delayMs: number, isLibrary: boolean): TimerListener {
    const number = (this.#count += 1);
    const timer: EarlyTimer = (this.#live[number] = { delayMs, isLibrary, isInCurrentTurn: true });
    afterMicrotasks(() => (timer.isInCurrentTurn = false));
    return {
      onDue: (fire) => {
        Reflect.deleteProperty(this.#live, number);
        if (timer.listener === undefined) fire();
        else timer.listener.onDue(fire);
      },
      onCleared: () => {
        Reflect.deleteProperty(this.#live, number);
        timer.listener?.onCleared();
      },
    };
  }

  /** Passes the live timers to `observer`. Those of earlier turns are each followed by `endTurn`. */
  handOver(observer: TimerObserver, endTurn: () => void): void {
    for (const timer of Object.values(this.#live)) {
      timer.listener = observer(timer.delayMs, () => timer.isLibrary);
      if (!timer.isInCurrentTurn) endTurn();
    }
    this.#live = {};
  }
}

function init(_id: number, type: string, _triggerId: number, resource: object): void {
  if (type === "Timeout") intercept(resource as Timeout, init);
}

function intercept(timeout: Timeout, callee: Callee): void {
  const callback = timeout._onTimeout;
  const listener = observers
    .getStore()
    ?.onTimer(timeout._idleTimeout, () => isCalledByLibrary(callee));
  if (listener === undefined) return;
  let current: Timeout["_onTimeout"] = (...args) => {
    current = callback;
    listener.onDue(AsyncResource.bind(() => settlesPromise(() => current?.apply(timeout, args))));
  };
  Object.defineProperty(timeout, "_onTimeout", {
    get: () => current,
    set: (replacement: Timeout["_onTimeout"]) => {
      current = replacement;
      listener.onCleared();
    },
  });
}

/** Call it once a handler uses steps. The combinators behave as before, also outside handlers. */
export function observeRaces(): void {
  if (observesRaces) return;
  observesRaces = true;
  const traps = { race: startRace, any: startRace, all: startJoin, allSettled: startJoin };
  for (const [name, apply] of Object.entries(traps))
    Reflect.set(Promise, name, new Proxy(Reflect.get(Promise, name) as Combinator, { apply }));
}

/** For the runtime's own use, which must not look like parallel branches of the handler. */
export const unobserved = {
  all: Promise.all.bind(Promise),
  allSettled: Promise.allSettled.bind(Promise),
};

type Combinator = (members: unknown) => Promise<unknown>;

function startJoin(combine: Combinator, receiver: unknown, [members]: unknown[]): Promise<unknown> {
  const result = combine.call(receiver, members);
  const list = Array.isArray(members) ? members : undefined;
  if (list === undefined || list.length > 1) observers.getStore()?.onJoin(result, list);
  return result;
}

function startRace(combine: Combinator, receiver: unknown, [members]: unknown[]): Promise<unknown> {
  const result = combine.call(receiver, members);
  observers
    .getStore()
    ?.onRace(result, Array.isArray(members) ? members.slice() : [], () =>
      isCalledByLibrary(startRace),
    );
  return result;
}

function settlesPromise(code: () => void): boolean {
  let hasSettled = false;
  let stop: (() => void) | undefined;
  try {
    stop = v8.promiseHooks.onSettled(() => (hasSettled = true)) as () => void;
  } catch {
    // Bun has no promise hooks. Recording a timer needlessly can delay a replay, but cannot change its result.
    hasSettled = true;
  }
  try {
    code();
  } finally {
    stop?.();
  }
  return hasSettled;
}

function isCalledByLibrary(callee: Callee): boolean {
  const isCaller = (file: string | null): boolean => Boolean(file && !TIMER_MODULE.test(file));
  const caller =
    readStack(callee, CALLER_DEPTH, (sites) =>
      sites.find((site) => isCaller(site.getFileName()))?.getFileName(),
    ) ?? "";
  return RUNTIME_MODULE.test(caller) || PACKAGE.test(caller);
}

/** Reads the current stack, from the caller of `callee` on. Undefined if the runtime does not provide it. */
export function readStack<Value>(
  callee: Callee | undefined,
  depth: number,
  read: (sites: readonly NodeJS.CallSite[]) => Value,
): Value | undefined {
  let value: Value | undefined;
  const { prepareStackTrace, stackTraceLimit } = Error as { [key in keyof typeof Error]: unknown };
  const trace: { stack?: unknown } = {};
  Reflect.set(Error, "stackTraceLimit", depth);
  Reflect.set(Error, "prepareStackTrace", (_: Error, sites: NodeJS.CallSite[]) => {
    value = read(sites);
    return "";
  });
  Error.captureStackTrace(trace, callee);
  // The stack is formatted when it is first read.
  Reflect.get(trace, "stack");
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  return value;
}
