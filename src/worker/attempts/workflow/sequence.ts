// The calls of a workflow's handler, or those of one try of a step. Each sequence numbers its own names and orders its
// own outcomes, because a replay skips the calls inside a committed step.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { shortDigest } from "../mesh-requests.js";
import { type Call, type CallNames, Calls, labelFor } from "../replay/calls.js";
import { never, type RunState, type Sequencer } from "../replay/run-state.js";
import { Turns } from "../replay/turns.js";
import type { StepScope } from "../steps/step-function.js";
import type { Numbered, Origin } from "./call-origins.js";
import type { CauseRecord } from "./cause-record.js";
import { type CallHistory, SharedNames } from "./shared-names.js";
import { StepNames } from "./step-names.js";

export class Sequence implements Sequencer {
  readonly turns: Turns;
  readonly calls: Calls;
  readonly numbering: StepNames;
  readonly names: SharedNames;
  readonly #run: RunState;
  readonly #record: CauseRecord;
  readonly #hasSharedNames: boolean;
  /** Resolves the waits of nested calls when the run ends. */
  readonly #waiting = new Set<() => void>();
  #unlock: (() => void) | undefined;

  /** @param scope undefined for the handler */
  constructor(
    run: RunState,
    record: CauseRecord,
    readonly scope: StepScope | undefined,
    onAmbiguous: (name: string, sequence: Sequence) => void,
  ) {
    const id = scope === undefined ? "" : shortDigest(scope.name);
    this.#run = run;
    this.#record = record;
    this.#hasSharedNames = record.hasSharedNames(id);
    this.turns = scope === undefined ? run.turns : new Turns(() => this.#startTurn(), run.thread);
    this.calls = scope === undefined ? run.calls : new Calls(run.log);
    this.numbering = new StepNames(run.log, scope?.name);
    this.names = new SharedNames(run, this.turns, record, id, (name) => onAmbiguous(name, this));
  }

  /** Call it before the handler or function. Returns a promise if the replay is strict, and must wait for others. */
  start(isStrict: boolean, leave?: () => void): Promise<void> | undefined {
    const run = this.#run;
    const isLimited = this.#hasSharedNames && run.thread.isLimited(run.type);
    if (!(isStrict || isLimited)) return undefined;
    this.names.order.isStrict = true;
    const { granted, unlock } = run.thread.lock(run, leave);
    this.#unlock = unlock;
    return run.suspender.track(() => granted);
  }

  /** The name under which the next call is stored. An event keeps the name that its sender uses. */
  nameOf(kind: StepKind, name: string, origin: Origin = {}): string {
    const suffix = kind === StepKind.EVENT ? "" : this.names.suffixFor(labelFor({ kind, name }));
    const next = (): Numbered => {
      const numbered = this.numbering.next(kind, name + suffix);
      const id = shortDigest(labelFor({ kind, name: numbered }));
      return this.#record.get(id).obsolete === true ? next() : { name: numbered, id };
    };
    return kind === StepKind.RUN
      ? this.names.origins.take(name + suffix, origin, next)
      : next().name;
  }

  begin(label: string, names: CallNames): Call {
    if (this.scope === undefined) return this.#run.begin(label, names);
    const call = Object.assign(this.#run.beginRequest(label, this), names);
    this.calls.open.set(call.key, call);
    this.onCall(call);
    return call;
  }

  /** Resolves when the call may use its name. */
  async admit(call: Call, history: CallHistory): Promise<void> {
    await this.#wait(this.names.admit(call, history));
    const isNew =
      !history.stored && !history.isRerun && call.label === (call.identity ?? call.label);
    if (isNew && this.names.order.expected === undefined) this.#unlock?.();
  }

  /** Resolves when the call's outcome may reach the caller. */
  async deliver(call: Call, order: number): Promise<void> {
    if (this.scope === undefined) return this.#run.deliver(call, order);
    call.isSettling = true;
    await this.#wait(this.turns.waitForTurn(call, order));
    this.calls.open.delete(call.key);
    this.onDelivered(call);
  }

  /**
   * Ends a call that can have no outcome in this run. The run waits for the functions of its steps, so a nested call
   * must settle.
   */
  halt(): Promise<never> {
    return this.scope ? Promise.reject(this.#run.functions.interrupt(this.scope)) : never();
  }

  onCall(call: Call): void {
    this.names.onCall(call);
  }

  onDelivered(call: Call): void {
    this.names.onDelivered(call);
  }

  advance(): boolean {
    return this.names.advance();
  }

  onSuspended(): void {
    this.#unlock?.();
  }

  close(): void {
    this.names.order.isStrict = false;
    this.#unlock?.();
    this.names.order.stop();
    if (this.scope?.interruption !== undefined) for (const resolve of this.#waiting) resolve();
    for (const turn of this.turns.waiting) turn.isEarly = undefined;
    this.turns.schedule();
  }

  async #wait(until: Promise<void> | undefined): Promise<void> {
    if (this.scope === undefined) return until;
    if (until !== undefined && this.scope.interruption === undefined) {
      await new Promise<void>((resolve) => {
        this.#waiting.add(resolve);
        void until.then(() => this.#waiting.delete(resolve) && resolve());
      });
    }
    if (this.scope.interruption !== undefined) throw this.scope.interruption;
  }

  #startTurn(): void {
    if (this.advance()) this.turns.schedule();
    else this.turns.deliver(this.turns.waiting.findLast(({ isEarly }) => isEarly !== true));
  }
}
