// A scope is the handler, one item of `ctx.each`, or one try of a step. It names its calls, and enforces that code which
// repeats a name or overlaps calls awaits only `ctx`. Only then does every replay make the calls in the same order.
import { AsyncLocalStorage } from "node:async_hooks";
import { idOf } from "../../../contract/workflow/journal.js";
import { Names } from "./names.js";
import type { Operation } from "./operation.js";
import type { Run } from "./run.js";
import type { StepTry } from "./step-try.js";
import { currentTurn } from "./turn.js";

const scopes = new AsyncLocalStorage<Scope>();

/** Undefined outside steps and items, unless the handler was started with `Scope.enter`. */
export function currentScope(): Scope | undefined {
  return scopes.getStore();
}

export class Scope {
  /** A call is in order if it is made in this turn: that of the scope's start, or of its latest outcome. */
  turn = currentTurn();
  /** It has made a call out of order. */
  isMarked = false;
  hasOverlapped = false;
  hasInserted = false;
  /** The calls whose outcomes it has not received. */
  readonly open = new Set<Operation>();
  /** The failures that it has received since its last call. */
  unseen: Operation[] = [];
  /** The call after which `ctx.now` is named. */
  latest: Operation | undefined;
  #names: Names | undefined;

  /** @param step is set if the scope is the function of a step. Its calls are then nested. */
  constructor(
    readonly run: Run,
    readonly parent: Scope | undefined,
    readonly prefix: string,
    readonly step?: StepTry,
  ) {}

  /** Each try of a step numbers its names afresh. */
  get names(): Names {
    if (this.parent !== undefined && this.step === undefined) return this.parent.names;
    return (this.#names ??= new Names());
  }

  /** Whether an earlier run got further, in this scope or in an enclosing one. */
  get isBeforePosition(): boolean {
    const position = this.run.ledger.positions.get(this.prefix);
    if (position !== undefined && !this.run.reached.has(idOf(position.kind, position.name)))
      return true;
    return this.parent?.isBeforePosition === true;
  }

  /** If not, it is busy with work of its own. */
  get isWaiting(): boolean {
    for (const operation of this.open) if (!operation.isDormant) return true;
    return false;
  }

  enter<Value>(code: () => Value): Value {
    return scopes.run(this, code);
  }

  /** What came before the start of the handler does not count against it. */
  restart(): void {
    if (this.open.size > 0) return;
    this.isMarked = false;
    this.turn = currentTurn();
  }

  add(operation: Operation): void {
    this.isMarked ||= this.turn.isOver;
    if (this.step !== undefined) this.hasOverlapped ||= this.open.size > 0;
    if (operation.isOrdered) this.latest = operation;
    this.open.add(operation);
  }

  /** Stops the task if the numbers of a repeated name could differ in a replay. */
  checkRepeat(operation: Operation): void {
    const given = operation.repeatedName;
    if (given === undefined || !(this.isMarked || this.hasOverlapped)) return;
    const problem = this.isMarked
      ? "after the code has awaited something other than ctx"
      : "by calls that overlap inside a step";
    operation.stop(
      `the name "${given}" is repeated ${problem}, so a replay could give one call another's result: read the list ` +
        "inside a step and process it with ctx.each, or put the item's ID in the name. Then deploy and retry the task",
    );
  }

  /** Stops the task if the order of its open calls could differ in a replay. */
  checkOverlap(): void {
    if (!this.isMarked || this.open.size < 2) return;
    const [first, second] = [...this.open].filter((one) => one.isOrdered && !one.isDormant);
    second?.stop(
      `${first?.label} and ${second.label} are open together after the code has awaited something other than ctx, ` +
        "so a replay could take another path: move that work into a step. Then deploy and retry the task",
    );
  }
}
