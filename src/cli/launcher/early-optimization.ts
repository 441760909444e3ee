// Has V8 optimize code sooner than it does by itself. A task runs through much code, and through most of it once:
// V8 would wait for thousands of tasks, each of which takes up to twice the processor time until then.
import { setFlagsFromString } from "node:v8";

/** By V8's major version. From 13 on (Node.js 24) a quick compiler comes before the thorough one, and this would cost. */
const FLAGS: ReadonlyMap<string, string> = new Map([
  ["11", "--interrupt-budget=10000"],
  ["12", "--invocation-count-for-turbofan=600"],
]);

/** Undefined where V8 is left alone. */
export function optimizationFlag(v8Version = process.versions.v8): string | undefined {
  return FLAGS.get(v8Version.split(".", 1)[0] ?? "");
}

/** For processes that live long; of all their threads. */
export function optimizeEarly(): void {
  const flag = optimizationFlag();
  if (flag !== undefined) setFlagsFromString(flag);
}
