// Maps the name under which a step, an invocation or an undo was stored to its call in a journal.
import { markedName } from "../../../contract/marker-names.js";
import { UNDO_PREFIX } from "../../../contract/workflow/journal.js";
import { CallKind, type Fact, Reversal } from "../../../gen/mesh/v1/workflow.js";
import { type History, jsonOf, split } from "./history.js";
import type { PythonOrder } from "./python-order.js";
import { KIND } from "./records.js";

export type CallFields = Partial<Fact> & Pick<Fact, "kind" | "name">;

export class StepNames {
  /** The steps that a run has made off the recorded path. They do not show how far the handler has come. */
  readonly detours = new Set<string>();
  readonly #history: History;
  readonly #order: PythonOrder;
  readonly #announced: ReadonlySet<string>;
  readonly #outer: ReadonlySet<string>;
  readonly #undone: ReadonlySet<string>;
  readonly #byMarkedName: ReadonlyMap<string, string>;

  constructor(history: History, order: PythonOrder) {
    this.#history = history;
    this.#order = order;
    this.#announced = new Set(history.ofType("undoable").map((one) => jsonOf(one) as string));
    this.#outer = new Set(history.ofType("nested").map((one) => jsonOf(one) as string));
    this.#undone = new Set(history.ofType("undone").map(({ subject }) => split(subject)[1]));
    const results = history.calls.filter(({ kind }) => kind === KIND.RUN).map(({ name }) => name);
    const undos = Array.from(this.#announced, (name) => UNDO_PREFIX + name);
    const names = [...results, ...this.#announced, ...undos, ...this.#outer];
    this.#byMarkedName = new Map(names.map((name) => [markedName(name), name]));
    // Their undos and generations have shortened names, and so other keys.
    if (history.lastOf("rollback") >= 0 && undos.some(({ length }) => length > MAX_NAME_LENGTH))
      history.reject("the name of a step with an undo is too long to match it with that undo");
  }

  /** A marker has only the digest of a long name. */
  unmarked(marked: string): string {
    const name = this.#byMarkedName.get(marked);
    if (name === undefined && /^[0-9a-f]{64}$/.test(marked))
      this.#history.reject("it has stored only a digest of the name of a failed step");
    return name ?? marked;
  }

  callOf(stored: string): CallFields {
    const isInserted = this.detours.has(stored);
    if (!this.#history.isWorkflow) return { kind: CallKind.STEP, name: stored, isInserted };
    const step = stored.slice(UNDO_PREFIX.length);
    if (stored.startsWith(UNDO_PREFIX) && this.#announced.has(step))
      return { kind: CallKind.UNDO, name: this.callOf(step).name };
    const isNested =
      this.#order.isNested(stored) ||
      stored.matchAll(/\//g).some(({ index }) => this.#outer.has(stored.slice(0, index)));
    if (isNested)
      return {
        kind: CallKind.STEP,
        name: stored,
        isNested,
        scope: stored.slice(0, stored.lastIndexOf("/") + 1),
      };
    const reversal = this.#announced.has(stored) ? Reversal.UNDO : Reversal.UNSPECIFIED;
    const childId = childIdOf(stored);
    if (childId !== undefined)
      return { kind: CallKind.INVOKE, name: stored, childId, reversal, isInserted };
    // An undone step has run again as NAME~2. The journal counts that generation itself.
    const first = stored.replace(/~\d+$/, "");
    const name = this.#undone.has(markedName(first)) ? first : stored;
    return { kind: CallKind.STEP, name, reversal, isInserted };
  }
}

const MAX_NAME_LENGTH = 250;

/** The inverse of `childStepOf`. */
export function childIdOf(step: string): string | undefined {
  return /^child:.+:([0-9A-Z]{26})(?:#\d+)?$/s.exec(step)?.[1];
}
