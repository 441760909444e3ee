// The calls of a workflow's handler, or those of one try of a step. Each sequence numbers its own names and orders its
// own outcomes, because a replay skips the calls inside a committed step.
import type { StepKind } from "../../../gen/mesh/v1/steps.js";
import type { CallHistory, Inference } from "../inference/inference.js";
import { type Call, type CallNames, Calls } from "../replay/calls.js";
import { never, type RunState } from "../replay/run-state.js";
import { Turns } from "../replay/turns.js";
import type { StepScope } from "../steps/step-function.js";
import { StepNames } from "./step-names.js";

export class Sequence {
  readonly turns: Turns;
  readonly calls: Calls;
  readonly numbering: StepNames;
  readonly inference: Inference | undefined;
  readonly #run: RunState;
  /** Resolves the waits of nested calls when the run ends. */
  readonly #waiting = new Set<() => void>();

  /** @param scope undefined for the handler */
  constructor(
    run: RunState,
    readonly scope: StepScope | undefined,
    infer: (sequence: Sequence) => Inference | undefined,
  ) {
    this.#run = run;
    this.turns = scope === undefined ? run.turns : new Turns(() => this.#startTurn(), run.thread);
    this.calls = scope === undefined ? run.calls : new Calls(run.log);
    this.numbering = new StepNames(scope?.name);
    this.inference = infer(this);
  }

  get isParallel(): boolean {
    return this.inference?.branches.isParallel ?? this.calls.hasOverlapped;
  }

  /** The name under which the next call is stored. */
  nameOf(kind: StepKind, name: string): string {
    return this.inference?.nameOf(kind, name) ?? this.numbering.take(kind, name);
  }

  begin(label: string, names: CallNames): Call {
    if (this.scope === undefined) return this.#run.begin(label, names);
    const call = Object.assign(this.#run.beginRequest(label, this), names);
    this.calls.open.set(call.key, call);
    this.inference?.onCall(call);
    return call;
  }

  /** Returns a promise unless the call may use its name immediately. */
  admit(call: Call, history: CallHistory): Promise<void> | undefined {
    const admitted = this.inference?.admit(call, history);
    return this.scope === undefined ? admitted : this.#wait(this.scope, admitted);
  }

  /** Resolves when the call's outcome may reach the caller. */
  deliver(call: Call, order: number): Promise<void> {
    if (this.scope === undefined) return this.#run.deliver(call, order);
    call.isSettling = true;
    return this.#wait(this.scope, this.turns.waitForTurn(call, order)).then(() => {
      this.calls.open.delete(call.key);
      this.inference?.onDelivered(call);
    });
  }

  /**
   * Ends a call that can have no outcome in this run. The run waits for the functions of its steps, so a nested call
   * must settle.
   */
  halt(): Promise<never> {
    return this.scope ? Promise.reject(this.#run.functions.interrupt(this.scope)) : never();
  }

  close(): void {
    this.inference?.close();
    if (this.scope?.interruption !== undefined) for (const resolve of this.#waiting) resolve();
  }

  async #wait(scope: StepScope, until: Promise<void> | undefined): Promise<void> {
    if (until !== undefined && scope.interruption === undefined) {
      await new Promise<void>((resolve) => {
        this.#waiting.add(resolve);
        void until.then(() => this.#waiting.delete(resolve) && resolve());
      });
    }
    if (scope.interruption !== undefined) throw scope.interruption;
  }

  #startTurn(): void {
    if (this.inference?.advance() === true) this.turns.schedule();
    else this.turns.deliver(this.turns.waiting.findLast(({ isEarly }) => isEarly !== true));
  }
}
