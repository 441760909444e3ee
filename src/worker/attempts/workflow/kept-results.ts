// Checks the results that a retry keeps after a rollback. The undone steps run again, and may return other IDs.
//
// A kept step cannot run again too, because nothing has undone it. If its result holds such an ID, the operator must
// choose. Any other kept step may have used one in its function, which cannot be seen.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { shellQuote } from "../../../contract/presentation.js";
import type { RunState } from "../replay/run-state.js";
import { tryIdOf } from "../steps/step-errors.js";
import type { StoredStep } from "../steps/step-log.js";
import { StaleResultError } from "./final-errors.js";
import { generationsOf } from "./undo-record.js";

const WORD = /[\p{L}\p{N}]+/gu;

/** An undone result that differs from its replacement. */
interface Change {
  readonly step: string;
  /** The results between these positions may depend on it. */
  readonly from: number;
  readonly to: number;
}

export class KeptResults {
  readonly #run: RunState;
  readonly #changes: Change[] = [];
  /** The values that only an undone result has, by their first word with a digit. */
  readonly #withdrawn = new Map<string, (Change & { readonly text: string })[]>();
  #hasReported = false;

  constructor(run: RunState) {
    this.#run = run;
  }

  /** Called when the handler receives the result of a step. */
  onResult(step: string, json = ""): void {
    for (const { value = "", position, undoneAt } of generationsOf(this.#run.log, step).undone) {
      if (value === json) continue;
      const change = { step, from: position, to: undoneAt };
      const current = leavesOf(json);
      this.#changes.push(change);
      for (const text of leavesOf(value)) {
        const word = text.match(WORD)?.find((one) => /\d/.test(one));
        if (word === undefined || text.length < 2 || current.has(text)) continue;
        this.#withdrawn.set(word, [...(this.#withdrawn.get(word) ?? []), { ...change, text }]);
      }
    }
  }

  /** Call it before the handler receives a stored result. Returns whether it has stopped the run. */
  check(name: string): boolean {
    const { log, options } = this.#run;
    const result = this.#changes.length > 0 ? log.find(StepKind.RUN, name) : undefined;
    if (result === undefined) return false;
    const source = this.#sourceOf(result);
    const marker = `stale:${tryIdOf(name, result.fence)}`;
    if (source === undefined || log.findMarker(marker) !== undefined) {
      this.onKept(name, result.position);
      return false;
    }
    const command = `taskmesh retry ${options.task.id}`;
    this.#run.beforeNextEffect(log.appendMarker(marker), "a stale result");
    this.#run.diverge(
      new StaleResultError(
        `step "${name}" holds a value of step "${source}", which was undone and now has another result. ` +
          `To repeat it and all later steps, run: ${command} --from-step ${shellQuote(name)}. ` +
          `To keep its result, run: ${command}`,
      ),
    );
    return true;
  }

  /** Reports the first step or child that followed an outdated result. */
  onKept(name: string, position: number): void {
    if (this.#hasReported || !this.#changes.some((change) => covers(change, position))) return;
    this.#hasReported = true;
    this.#run.log.addNotice("kept-result", name);
  }

  #sourceOf({ value = "", position }: StoredStep): string | undefined {
    for (const leaf of leavesOf(value)) {
      const source = (leaf.match(WORD) ?? [])
        .flatMap((word) => this.#withdrawn.get(word) ?? [])
        .find((one) => covers(one, position) && leaf.includes(one.text));
      if (source !== undefined) return source.step;
    }
    return undefined;
  }
}

function covers({ from, to }: Change, position: number): boolean {
  return from < position && position < to;
}

/** The strings and numbers in a result. */
function leavesOf(json: string): Set<string> {
  const leaves = new Set<string>();
  JSON.parse(json || "null", (_, value: unknown) => {
    if (typeof value === "string" || typeof value === "number") leaves.add(String(value));
    return value;
  });
  return leaves;
}
