// What the processes that `up` starts are told on their command line: the bounds of their heap, and what to run.
import { fileURLToPath } from "node:url";

/** Half of V8's own choice: an idle process keeps all that it ever took of it, some 20 MB less so. */
const SEMI_SPACE_MB = 8;

/** @param heapMb bound of the JavaScript heap of a node or a gateway */
export function heapFlags(heapMb: number): readonly string[] {
  return [`--max-old-space-size=${heapMb}`, `--max-semi-space-size=${SEMI_SPACE_MB}`];
}

/**
 * @param command of the CLI, and its arguments
 * @param heapMb bound of the JavaScript heap
 * @param file of the config, where there is one
 */
export function childArguments(
  command: readonly string[],
  heapMb: number,
  file: string | undefined,
): string[] {
  const main = fileURLToPath(new URL("../child.js", import.meta.url));
  return [
    ...heapFlags(heapMb),
    main,
    ...command,
    ...(file === undefined ? [] : ["--config", file]),
  ];
}
