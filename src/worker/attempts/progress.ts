// Converts and validates the values of `ctx.progress`.
import { jsonFaultOf, stringifyField } from "../../contract/input/json-text.js";
import { MAX_PROGRESS_BYTES } from "../../contract/worker-protocol.js";
import { describeThrown } from "./outcome.js";

export type Progress =
  /**
   * `data` is JSON text. A number outside 0 to 100 sets both fields: `percent` is clamped, and `data` has the
   * original.
   */
  | { readonly kind: "valid"; readonly percent?: number; readonly data?: string }
  | { readonly kind: "invalid"; readonly warning: string };

/** Never throws, because handlers in production may report values such as `0 / 0`, which must not fail them. */
export function progressOf(value: unknown): Progress {
  if (typeof value === "number") {
    if (Number.isNaN(value)) return invalid("it is NaN");
    const percent = clampPercent(value);
    const isExact = percent === value || !Number.isFinite(value);
    return isExact ? { kind: "valid", percent } : { kind: "valid", percent, data: String(value) };
  }
  let data: string | undefined;
  try {
    data = stringifyField("progress", value);
  } catch (error) {
    return invalid(`it is not JSON: ${describeThrown(error)}`);
  }
  if (data === undefined) return invalid(`its type is ${typeof value}`);
  const problem = progressProblem(undefined, data);
  return problem === undefined ? { kind: "valid", data } : invalid(problem);
}

/** Returns the reason why the mesh cannot store this progress, or undefined if it can. */
export function progressProblem(
  percent: number | undefined,
  data: string | undefined,
): string | undefined {
  if (Number.isNaN(percent)) return "it is NaN";
  if (data === undefined) return undefined;
  const bytes = Buffer.byteLength(data);
  if (bytes > MAX_PROGRESS_BYTES) return `it has ${bytes} bytes`;
  const problem = jsonFaultOf(data);
  return problem && `${["progress", ...problem.path].join(".")} ${problem.problem}`;
}

export function clampPercent(percent: number): number {
  return Math.min(100, Math.max(0, percent));
}

/** Formats the warning for the task's log. */
export function ignoredProgressWarning(problem: string): string {
  return `progress was ignored: ${problem}; pass a number, or JSON of at most ${MAX_PROGRESS_BYTES} bytes`;
}

function invalid(problem: string): Progress {
  return { kind: "invalid", warning: ignoredProgressWarning(problem) };
}
