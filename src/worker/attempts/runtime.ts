// Identifies the JavaScript runtime. Bun and Deno also report a version of Node.js.

export const RUNTIME: "node" | "bun" | "deno" =
  (["bun", "deno"] as const).find((name) => name in process.versions) ?? "node";

/** Replay depends on the order of microtasks and ticks, which is tested from this version on. */
const MIN_BUN_VERSION = "1.5";

/** @throws Error if a worker is not safe on this runtime */
export function requireWorkerRuntime(): void {
  const version = process.versions["bun"];
  if (version !== undefined && version.localeCompare(MIN_BUN_VERSION, "en", { numeric: true }) < 0)
    throw new Error(
      `a worker needs Bun ${MIN_BUN_VERSION} or newer, but this is ${version}: run "bun upgrade", or use Node.js`,
    );
}
