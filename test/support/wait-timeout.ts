// Raises the default timeout of `vi.waitFor` and `vi.waitUntil` for every test file. Vitest's default of one
// second is too short on a busy machine. A condition that never holds still fails the test.
import { vi } from "vitest";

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
