// Rejects races that include a durable wait, because a replay could pick another winner.
//
// Promise.race and Promise.any pass the same resolve function to the `then` of every member, whereas
// Promise.all and Promise.allSettled pass a different one to each.
import { NonRetryableError } from "./handler.js";

const MESSAGE =
  "a wait cannot be part of Promise.race or Promise.any, because a replay could pick another winner; " +
  "use ctx.waitForEvent(name, { timeoutMs }), or one event whose value carries the decision";

type Callback = (value: unknown) => unknown;
type Abandon = () => void;

const firstMembers = new WeakMap<Callback, { readonly abandon: Abandon | undefined }>();

/** @param abandon closes the wait if it is raced. Steps have none, and may race each other. */
export function guardRace<Value>(promise: Promise<Value>, abandon?: Abandon): Promise<Value> {
  const subscribe = promise.then.bind(promise);
  const value = (onFulfilled?: Callback, onRejected?: Callback): Promise<unknown> => {
    if (typeof onFulfilled === "function") join(onFulfilled, abandon);
    return guardRace(subscribe(onFulfilled, onRejected), abandon);
  };
  return Object.defineProperty(promise, "then", { value, configurable: true, writable: true });
}

function join(resolve: Callback, abandon: Abandon | undefined): void {
  const first = firstMembers.get(resolve);
  if (first === undefined) firstMembers.set(resolve, { abandon });
  else if (first.abandon !== abandon && isResolveFunction(resolve)) {
    first.abandon?.();
    abandon?.();
    const failure = Promise.reject(new NonRetryableError(MESSAGE));
    // A race that is already resolved ignores it.
    failure.catch(() => undefined);
    resolve(failure);
  }
}

function isResolveFunction(callback: Callback): boolean {
  return callback.name === "" && String(callback).endsWith("{ [native code] }");
}
