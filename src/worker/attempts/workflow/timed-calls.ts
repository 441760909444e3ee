// Sleeps, waits for events, and the two calls that record what a replay could not work out again: `now` and `patched`.
import { type Call, CallKind, CallStatus, FactType } from "../../../gen/mesh/v1/workflow.js";
import { parseResult } from "./arguments.js";
import { type FactFields, Operation, type Outcome } from "./operation.js";
import type { Scope } from "./scope.js";

abstract class TimedWait extends Operation {
  /** On the monotonic clock. */
  #wakeAtMs: number | undefined;

  override get isDormant(): boolean {
    return this.promise.isAbandoned;
  }

  /** Undefined until the mesh has listed it. */
  protected get listedWakeAtMs(): number | undefined {
    return this.run.ledger.find(this.kind, this.name)?.wakeAtMs;
  }

  protected get wakeAtMs(): number | undefined {
    const localMs = this.#wakeAtMs;
    return this.listedWakeAtMs ?? (localMs && this.run.ledger.timeOf(localMs));
  }

  protected begin(fields: FactFields): void {
    const { run } = this;
    const { delayMs } = fields;
    if (this.recorded?.status === CallStatus.OPEN) return;
    this.record(FactType.STARTED, fields);
    if (delayMs === undefined) return;
    // Waits that begin together count from the same moment, so that the shortest wins.
    const durable = Promise.resolve().then(() => run.ledger.durable);
    run.track(durable.then((atMs) => (this.#wakeAtMs = atMs + delayMs)));
  }

  protected override onFinished(outcome: Outcome): void {
    const { open, ledger, turns } = this.run;
    // With no other call to overtake it, a replay would decide the same. The next effect still waits for the fact.
    turns.deliverLater(this, outcome, open.size === 1 ? 0 : ledger.sequence);
  }
}

export class Sleep extends TimedWait {
  readonly digest: string;
  readonly #length: Pick<FactFields, "delayMs" | "wakeAtMs">;

  constructor(scope: Scope, name: string, length: { delayMs: number } | { wakeAtMs: number }) {
    super(scope, CallKind.SLEEP);
    this.takeGivenName(name);
    this.#length = length;
    this.digest = "delayMs" in length ? `${length.delayMs}` : `@${length.wakeAtMs}`;
  }

  /** A date is compared with the mesh's clock. */
  override prepare(): Promise<unknown> | undefined {
    const needsClock = this.#length.wakeAtMs !== undefined && !this.run.ledger.response;
    return super.prepare() ?? (needsClock ? this.run.sync(true) : undefined);
  }

  override start(): void {
    const { recorded, digest, scope } = this;
    const isChanged = recorded?.digest && recorded.digest !== digest && !recorded.isResolved;
    if (isChanged && scope.hasInserted && this.#length.delayMs !== 0)
      this.stop(
        `${this.label} was recorded with another duration, and this replay has taken another path to it, so it may ` +
          "belong to another iteration: use ctx.sleepUntil or ctx.now instead of the clock. Then deploy and retry the task",
      );
    this.begin({ ...this.#length, digest });
    this.run.waits.add(this, {
      wakeAtMs: () => this.wakeAtMs ?? this.#length.wakeAtMs,
      onWake: () => this.finish(FactType.COMPLETED),
      describe: ({ sleeps }) => sleeps.push(this.name),
    });
  }
}

export class EventWait extends TimedWait {
  readonly #event: string;
  readonly #timeoutMs: number | undefined;
  readonly #turn = this.run.turns.number;

  constructor(scope: Scope, event: string, timeoutMs: number | undefined) {
    super(scope, CallKind.EVENT);
    this.takeGivenName(event);
    this.#event = event;
    this.#timeoutMs = timeoutMs;
  }

  override start(): void {
    const [{ ledger, waits }, event] = [this.run, this.#event];
    this.begin({ event, delayMs: this.#timeoutMs });
    waits.add(this, {
      claim: { event, turn: this.#turn },
      wakeAtMs: () => this.wakeAtMs,
      onWake: () => this.finish(FactType.TIMED_OUT, "", { event }),
      poll: () => {
        const next = ledger.nextEvent(event);
        if (next === undefined || next.atMs >= (this.listedWakeAtMs ?? Infinity)) return undefined;
        const end = (): void => {
          ledger.consume(next);
          this.finish(FactType.COMPLETED, next.value, { event, slot: next.slot });
        };
        return { atMs: next.atMs, end };
      },
      describe: ({ events }) => events.push(event),
    });
  }

  protected override resultOf(value: string): unknown {
    return parseResult(value) ?? null;
  }
}

/** It is named after the call before it, so that a deploy that adds a reading elsewhere does not renumber it. */
export class Now extends Operation {
  readonly #previous: Operation | undefined;

  constructor(scope: Scope) {
    super(scope, CallKind.NOW);
    this.#previous = scope.latest;
  }

  override get isOrdered(): boolean {
    return false;
  }

  override admit(): void {
    this.takeName(this.#previous?.name ?? `${this.scope.prefix}start`);
    super.admit();
  }

  override start(): void {
    this.finish(FactType.COMPLETED, `${Math.floor(this.run.ledger.nowMs)}`);
  }

  protected override resultOf(value: string): Date {
    return new Date(parseResult(value) as number);
  }
}

/** It is decided synchronously, and never opened. */
export class Patch extends Operation {
  constructor(scope: Scope, name: string) {
    super(scope, CallKind.PATCH);
    this.takeGivenName(name);
  }

  get applies(): boolean {
    const { run, scope } = this;
    if (run.ledger.find(this.kind, this.name) !== undefined) return true;
    const hasOutcome = (call: Call | undefined): boolean => call !== undefined && call.order > 0;
    const isPassed =
      run.rollback !== undefined ||
      scope.isBeforePosition ||
      scope.open.values().some(({ kind, name }) => hasOutcome(run.ledger.find(kind, name)));
    if (!isPassed && run.isActive) this.start();
    return !isPassed;
  }

  override start(): void {
    this.record(FactType.COMPLETED);
  }
}
