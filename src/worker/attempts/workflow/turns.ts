// Delivers one outcome per turn, in an order that every replay repeats: first the responses to requests in call order,
// then recorded outcomes in recorded order, then new outcomes in the order of their facts.
import { type Call, CallKind, Reversal } from "../../../gen/mesh/v1/workflow.js";
import { afterMicrotasks } from "../builtins.js";
import type { Operation, Outcome } from "./operation.js";
import type { Request } from "./requests.js";
import type { Run } from "./run.js";

const MAX_NAMED_CALLS = 3;

interface Delivery {
  readonly operation: Operation;
  readonly outcome: Outcome;
  /** Infinity for a new outcome. */
  readonly order: number;
  /** It waits until the facts up to this one are durable. */
  readonly sequence: number;
}

export class Turns {
  /** Counts the deliveries. */
  number = 0;
  /** Whether the handler has received an outcome that no earlier run has recorded. */
  hasDeliveredNew = false;
  readonly requests: (Operation & Pick<Request, "poll">)[] = [];
  readonly #run: Run;
  readonly #deliveries: Delivery[] = [];
  #unadmitted: Operation[] = [];
  #unstarted: Operation[] = [];
  #isScheduled = false;
  #isPreparing = false;

  constructor(run: Run) {
    this.#run = run;
  }

  /** Whether the handler has received every outcome that it waits for. */
  get isCaughtUp(): boolean {
    return this.#deliveries.every(({ operation }) => operation.isDormant);
  }

  /** Whether a recorded outcome waits for its turn. */
  get hasRecorded(): boolean {
    return this.#deliveries.some(
      ({ order, operation }) => order < Infinity && !operation.isDormant,
    );
  }

  add(operation: Operation): void {
    this.#unadmitted.push(operation);
    this.schedule();
  }

  replay(operation: Operation, recorded: Call): void {
    const { order } = recorded;
    const index = this.#deliveries.findLastIndex((other) => other.order <= order) + 1;
    this.#deliveries.splice(index, 0, { operation, outcome: recorded, order, sequence: 0 });
  }

  startLater(operation: Operation): void {
    this.#unstarted.push(operation);
  }

  deliverLater(operation: Operation, outcome: Outcome, sequence: number): void {
    this.#deliveries.push({ operation, outcome, order: Infinity, sequence });
    this.schedule();
  }

  /** Takes the next action once the current turn is over. */
  schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    afterMicrotasks(() => {
      this.#isScheduled = false;
      try {
        this.#next();
      } catch (error) {
        this.#run.fail(error);
      }
    });
  }

  /** Starts the steps that a handler has not awaited before it returned. */
  startSteps(): void {
    this.#unstarted = this.#unstarted.filter(({ kind }) => kind === CallKind.STEP);
    this.#start();
  }

  #next(): void {
    const run = this.#run;
    // A snooze does not drop the children that were submitted before it.
    if (run.isOver || !this.#admit() || this.#serveRequest()) return;
    if (!run.isActive || run.windDown()) return;
    const index = this.#deliveries.findIndex(({ operation }) => !operation.isDormant);
    const next = this.#deliveries[index];
    if (next === undefined) {
      this.#start();
      if (this.isCaughtUp && !run.waits.decide()) run.onIdle();
      return;
    }
    // Without the pause for a wait, a steady stream of steps could keep it from ever ending.
    if (next.order === Infinity && !run.waits.mayBeDue) this.#start();
    if (next.sequence > run.ledger.durableSequence || run.isEnding) return;
    this.#deliveries.splice(index, 1);
    this.#deliver(
      next.operation,
      () => next.operation.deliver(next.outcome),
      next.order === Infinity,
    );
  }

  /** Returns false if the calls must wait for a read. */
  #admit(): boolean {
    const [run, operations] = [this.#run, this.#unadmitted];
    if (this.#isPreparing) return false;
    for (const operation of operations) {
      const reading = operation.prepare();
      if (reading === undefined) continue;
      this.#isPreparing = true;
      run.track(reading.then(() => (this.#isPreparing = false)));
      return false;
    }
    this.#unadmitted = [];
    for (const operation of operations) {
      operation.admit();
      run.host.onAdmitted?.(operation);
    }
    for (const { scope } of operations) scope.checkOverlap();
    return !run.isOver;
  }

  /** Returns whether there is a request. */
  #serveRequest(): boolean {
    const [request] = this.requests;
    const respond = request?.poll();
    if (request === undefined || respond === undefined) return request !== undefined;
    this.requests.shift();
    this.#deliver(request, respond);
    return true;
  }

  #deliver(operation: Operation, settle: () => void, isNew = false): void {
    if (!this.#run.isEnding && !operation.isDropped) {
      this.number += 1;
      this.hasDeliveredNew ||= isNew;
      this.#run.open.delete(operation);
      operation.scope.receive(operation, isNew);
      settle();
    }
    this.schedule();
  }

  #start(): void {
    const [run, operations] = [this.#run, this.#unstarted];
    if (operations.some(({ kind }) => kind === CallKind.STEP) && run.host.shouldYield())
      run.snooze(0);
    this.#unstarted = [];
    for (const operation of operations) {
      if (!run.isActive || operation.isDropped) continue;
      operation.isInserted = operation.recorded?.isInserted ?? operation.scope.isBeforePosition;
      if (run.rollback?.mayStart(operation) === false) continue;
      if (run.rollback === undefined) operation.scope.onStart?.();
      if (operation.isInserted && operation.recorded === undefined) this.#startInserted(operation);
      else operation.start();
    }
  }

  /** The task has passed this point without the call, so a deploy has added it, or the replay has diverged. */
  #startInserted(operation: Operation): void {
    const { run, scope, reversal, label, resolveCommand } = operation;
    if (run.checkLoss()) return;
    const isOrdinary = reversal !== Reversal.UNDO && reversal !== Reversal.FINAL;
    const ahead = isOrdinary ? [] : scope.callsAhead();
    if (ahead.length === 0) {
      scope.hasInserted = true;
      operation.start();
    } else if (run.isRepeatingEffect) this.#unstarted.push(operation);
    else {
      const names = ahead.slice(0, MAX_NAMED_CALLS).map(({ name }) => `"${name}"`);
      operation.stop(
        `${label} has an undo or is final, but comes before calls that this task has already made: ${names.join(", ")}. If ` +
          "it is one of them under a new name, restore the old one. If it was added, guard it with ctx.patched. Then deploy " +
          `and retry the task. To run it now instead, use ${resolveCommand} --not-done. If those calls were removed, ` +
          "resolve them with --not-done",
      );
    }
  }
}
