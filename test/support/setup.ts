// Runs before every test file. Most files share their worker, and with it the objects that this changes.
import { AsyncLocalStorage, createHook } from "node:async_hooks";
import { afterAll, vi } from "vitest";

// Python compiles a module on its first import. Compiling every installed one takes most of pip's time.
process.env["PIP_COMPILE"] = "false";
delete process.env["PYTHONDONTWRITEBYTECODE"];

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

// Handlers with steps leave async hooks enabled, which would slow the promises of every later file severalfold.

disableAfterFile(AsyncLocalStorage.prototype, "run");
disableAfterFile(Object.getPrototypeOf(createHook({})) as object, "enable");

/** Disables every object on which this file calls `method`. The next call enables it again. */
function disableAfterFile(prototype: object, method: string): void {
  const used = new Set<{ disable(): unknown }>();
  const original = Reflect.get(prototype, method) as (...args: unknown[]) => unknown;
  Reflect.set(prototype, method, function (this: { disable(): unknown }, ...args: unknown[]) {
    // A storage that was used between two files can count as enabled although its hook is not.
    if (!used.has(this)) this.disable();
    used.add(this);
    return original.apply(this, args);
  });
  afterAll(() => {
    Reflect.set(prototype, method, original);
    for (const one of used) one.disable();
  });
}
