// Checks the results that a retry keeps after a rollback. The undone steps run again, and may return other IDs.
//
// A kept step cannot run again too, because nothing has undone it. If its result holds such an ID, the operator must
// choose. Any other kept step may have used one in its function, which cannot be seen.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { shellQuote } from "../../../contract/presentation.js";
import type { RunState } from "../replay/run-state.js";
import { StaleResultError } from "../workflow/final-errors.js";
import { contains } from "../workflow/retry-gaps.js";
import type { UndoneResult } from "../workflow/undo-record.js";

/** A run has found a stale result. Once the task has rolled back, an operator's retry accepts all of them. */
const STALE_MARKER = "stale";
const WORD = /[\p{L}\p{N}]+/gu;

/** An undone result that differs from its replacement. */
interface Change {
  readonly step: string;
  /** The results between these positions may depend on it. */
  readonly from: number;
  readonly to: number;
}

/** Finds the IDs of changed results in other JSON. */
class IdIndex {
  /** By their first word with a digit. */
  readonly #ids = new Map<string, (Change & { readonly text: string })[]>();

  /** Adds the IDs that only the first result has. */
  add(change: Change, json: string, otherJson: string): void {
    const others = leavesOf(otherJson);
    for (const text of leavesOf(json)) {
      const word = text.match(WORD)?.find((one) => /\d/.test(one));
      if (word === undefined || text.length < 2 || others.has(text)) continue;
      this.#ids.set(word, [...(this.#ids.get(word) ?? []), { ...change, text }]);
    }
  }

  /** The step whose ID appears in the JSON of a record at this position. */
  sourceOf(json: string, position: number): string | undefined {
    for (const leaf of leavesOf(json)) {
      const source = (leaf.match(WORD) ?? [])
        .flatMap((word) => this.#ids.get(word) ?? [])
        .find((one) => contains(one, position) && leaf.includes(one.text));
      if (source !== undefined) return source.step;
    }
    return undefined;
  }
}

export class KeptResults {
  readonly #run: RunState;
  readonly #changes: Change[] = [];
  readonly #oldIds = new IdIndex();
  readonly #newIds = new IdIndex();
  #hasReported = false;

  constructor(run: RunState) {
    this.#run = run;
  }

  /** Called when the handler receives the result of a step. */
  onResult(step: string, undone: readonly UndoneResult[], json = ""): void {
    for (const { value = "", position, undoneAt } of undone) {
      // A service may have recognized an idempotency key, and returned what it has since reversed.
      if (value === json && leavesOf(json).size > 0) this.#run.log.addNotice("undone-result", step);
      if (value === json) continue;
      const change = { step, from: position, to: undoneAt };
      this.#changes.push(change);
      this.#oldIds.add(change, value, json);
      this.#newIds.add(change, json, value);
    }
  }

  /** Call it before the handler receives a stored result. Returns whether it has stopped the run. */
  checkStep(name: string): boolean {
    const result = this.#changes.length > 0 ? this.#run.log.find(StepKind.RUN, name) : undefined;
    if (result === undefined) return false;
    const source = this.#oldIds.sourceOf(result.value ?? "", result.position);
    return this.#keep(
      name,
      result.position,
      source && this.#problem(`step "${name}"`, source, name.startsWith("child:") ? source : name),
    );
  }

  /** The same for a submission. If its data has a new ID, the existing child has received the old one. */
  checkChild(name: string, dataJson: string, position: number | undefined): boolean {
    if (this.#changes.length === 0 || position === undefined) return false;
    const source = this.#newIds.sourceOf(dataJson, position);
    return this.#keep(name, position, source && this.#problem(`a child of type "${name}"`, source));
  }

  /** For a child without a key whose data has changed. No call could receive it, so it cannot be kept. */
  unmatchedError(type: string, position = -1): Error | undefined {
    const change = this.#changes.find((one) => contains(one, position));
    return change && new StaleResultError(this.#problem(`a child of type "${type}"`, change.step));
  }

  #keep(name: string, position: number, problem: string | undefined): boolean {
    const run = this.#run;
    if (problem !== undefined && !run.log.precedes(STALE_MARKER, "rolled-back:")) {
      if (run.log.findMarker(STALE_MARKER) === undefined)
        run.beforeNextEffect(run.log.appendMarker(STALE_MARKER), "a stale result");
      run.diverge(
        new StaleResultError(
          `${problem}. To keep all such results, run: taskmesh retry ${run.options.task.id}`,
        ),
      );
      return true;
    }
    if (!this.#hasReported && this.#changes.some((change) => contains(change, position))) {
      this.#hasReported = true;
      run.log.addNotice("kept-result", name);
    }
    return false;
  }

  /** @param from the record of a child precedes its result, so only a retry from an earlier step replaces it */
  #problem(subject: string, source: string, from = source): string {
    return (
      `${subject} holds a value of step "${source}", which was undone and now has another result. ` +
      `To repeat "${from}" and all later steps, run: taskmesh retry ${this.#run.options.task.id} --from-step ${shellQuote(from)}`
    );
  }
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
