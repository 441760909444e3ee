// Prints a progress line, followed by the elapsed seconds on a terminal.
import { performance } from "node:perf_hooks";
import { clearInterval, setInterval } from "node:timers";

const SECOND_MS = 1_000;

/**
 * Prints a line on standard error.
 * @param {string} line
 * @returns {() => void} to be called when the work is done
 */
export function startProgressLine(line) {
  const { stderr } = process;
  if (!stderr.isTTY || process.env["TERM"] === "dumb") {
    stderr.write(`${line}\n`);
    return () => undefined;
  }
  const startedMs = performance.now();
  const timer = setInterval(() => {
    stderr.write(`\r${line}  ${Math.floor((performance.now() - startedMs) / SECOND_MS)} s`);
  }, SECOND_MS);
  stderr.write(line);
  return () => {
    clearInterval(timer);
    stderr.write("\n");
  };
}
