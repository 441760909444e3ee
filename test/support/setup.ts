// Runs before every test file. Most files share their worker, and with it the objects that this changes.
import { AsyncLocalStorage } from "node:async_hooks";
import { afterAll, vi } from "vitest";

// Vitest's default timeout of one second is too short on a busy machine.

const TIMEOUT_MS = 20_000;

const waitFor = vi.waitFor.bind(vi);
const waitUntil = vi.waitUntil.bind(vi);

vi.waitFor = (condition, options) => waitFor(condition, withDefaultTimeout(options));
vi.waitUntil = (condition, options) => waitUntil(condition, withDefaultTimeout(options));

type Options = number | { readonly timeout?: number; readonly interval?: number } | undefined;

function withDefaultTimeout(options: Options): { timeout: number; interval?: number } {
  if (typeof options === "number") return { timeout: options };
  return { timeout: TIMEOUT_MS, ...options };
}

// Before Node.js 24, an AsyncLocalStorage that has been used slows every later promise of the worker severalfold.

const usedStorages = new Set<AsyncLocalStorage<unknown>>();
const run = Reflect.get(AsyncLocalStorage.prototype, "run");

AsyncLocalStorage.prototype.run = new Proxy(run, {
  apply(target, storage: AsyncLocalStorage<unknown>, args): unknown {
    usedStorages.add(storage);
    return Reflect.apply(target, storage, args);
  },
});

afterAll(() => {
  AsyncLocalStorage.prototype.run = run;
  for (const storage of usedStorages) storage.disable();
});
