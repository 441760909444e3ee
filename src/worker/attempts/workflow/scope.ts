// A scope is the handler, one item of `ctx.each`, or one try of a step. It names its calls, and enforces that code which
// repeats a name or overlaps calls awaits only `ctx`. Only then does every replay make the calls in the same order.
import { AsyncLocalStorage } from "node:async_hooks";
import { idOf, isAddressable } from "../../../contract/workflow/journal.js";
import { type Call, CallKind, CallStatus } from "../../../gen/mesh/v1/workflow.js";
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
  /** For an item: called before one of its calls starts. */
  onStart: (() => void) | undefined;
  /** The first of its latest inserted calls, and that call's subject if an older sleep has followed them. */
  #firstInserted: { readonly subject: string; readonly id: string } | undefined;
  #insertedBeforeSleep: string | undefined;
  /** While calls overlap, an outcome that no record has ordered may have let one branch overtake another. */
  #mayBeReordered = false;
  /** The names under which it has then reached a recorded call. */
  #suspectNames: Set<string> | undefined;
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

  /** The recorded calls that it has not reached. Sleeps do not count, because code may skip one that is over. */
  callsAhead(): Call[] {
    const { ledger, reached } = this.run;
    const own = ledger.calls.filter(
      (call) =>
        call.scope === this.prefix &&
        call.status !== CallStatus.UNSPECIFIED &&
        isAddressable(call) &&
        call.kind !== CallKind.SLEEP &&
        !reached.has(idOf(call.kind, call.name)),
    );
    return [...own, ...(this.parent?.callsAhead() ?? [])];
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

  /** Starts the turn in which it receives an outcome. */
  receive(operation: Operation, isNew: boolean): void {
    this.open.delete(operation);
    this.turn = currentTurn();
    const isUnordered = isNew && !this.#isDecidedByTime(operation);
    this.#mayBeReordered = (isUnordered || this.#mayBeReordered) && this.isWaiting;
  }

  /** The mesh's times decide a race of known waits, whose outcomes earlier releases did not record. */
  #isDecidedByTime(operation: Operation): boolean {
    const isTimed = ({ kind }: Operation): boolean =>
      kind === CallKind.SLEEP || kind === CallKind.EVENT;
    const isKnown = operation.recorded !== undefined || operation.kind === CallKind.EVENT;
    return isKnown && isTimed(operation) && this.open.values().every(isTimed);
  }

  /** Stops the task if the numbers of a repeated name could differ from those of another run. */
  checkRepeat(operation: Operation): void {
    const { kind, name, given, isRepeat, recorded } = operation;
    if (given === undefined) return;
    if (this.#mayBeReordered && (recorded?.status || recorded?.key))
      (this.#suspectNames ??= new Set()).add(given);
    const isSuspect = this.#suspectNames?.has(given) === true;
    if (!isRepeat && !(isSuspect && this.run.ledger.find(kind, `${name}#2`))) return;
    const problem =
      (this.isMarked && "after the code has awaited something other than ctx") ||
      (this.hasOverlapped && "by calls that overlap inside a step") ||
      (isSuspect && "by branches that a retry or a deploy may have reordered");
    if (problem === false) return;
    const remedy = kind === CallKind.EACH ? "" : " and process it with ctx.each";
    operation.stop(
      `the name "${given}" is repeated ${problem}, so one call could get another's result: read the list inside a ` +
        `step${remedy}, or put the item's ID in the name. Then deploy and retry the task. ` +
        "Under a new name, a finished call runs again",
    );
  }

  /**
   * Stops a loop that skips its sleep once the clock has passed it. The next iteration takes that sleep's record, so what
   * follows the sleep comes first before it, and then early.
   * @param subject the same for the calls that repeat each other
   */
  checkSkippedSleep(operation: Operation, subject: string): void {
    const { kind, id, label, recorded, resolveCommand } = operation;
    const isRepeat = subject === this.#insertedBeforeSleep;
    const isAlone = this.open.size === 1 && this.run.rollback === undefined;
    const isInserted = recorded?.isInserted ?? this.isBeforePosition;
    const first = isAlone ? this.#firstInserted : undefined;
    const isOlderSleep = first && kind === CallKind.SLEEP && this.run.ledger.precedes(id, first.id);
    this.#insertedBeforeSleep = isOlderSleep ? first.subject : undefined;
    this.#firstInserted = isAlone && isInserted ? (first ?? { subject, id }) : undefined;
    if (isRepeat && recorded === undefined)
      operation.stop(
        `${label} follows a sleep that may belong to an earlier iteration: use ctx.sleepUntil or ctx.now instead of the ` +
          `clock, then deploy and retry the task. To run it now, use ${resolveCommand} --not-done`,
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
