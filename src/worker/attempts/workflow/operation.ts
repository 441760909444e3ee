// One call of `ctx`. The run admits it at the end of its turn. It then gets its recorded outcome, or starts.
import { factOf, idOf, stepNameOf } from "../../../contract/workflow/journal.js";
import { resolveCommand } from "../../../contract/workflow/rollback-plan.js";
import {
  type Call,
  CallKind,
  CallStatus,
  type Fact,
  FactType,
  Reversal,
} from "../../../gen/mesh/v1/workflow.js";
import { parseResult, type StepPolicy } from "./arguments.js";
import { CallPromise } from "./call-promise.js";
import { recordSeen } from "./effect-checks.js";
import type { Run } from "./run.js";
import type { Scope } from "./scope.js";
import { restoreError } from "./stored-errors.js";

export interface Outcome extends Pick<Call, "status" | "value"> {
  /** The error itself, if this run has it. */
  readonly thrown?: Thrown | undefined;
  readonly hasFailures?: boolean | undefined;
}

export interface Thrown {
  readonly error: unknown;
}

export type FactFields = Partial<Fact>;

const STATUSES: Partial<Record<FactType, CallStatus>> = {
  [FactType.FAILED]: CallStatus.FAILED,
  [FactType.TIMED_OUT]: CallStatus.TIMED_OUT,
};

export abstract class Operation {
  /** A new subscriber can revive a dormant wait. */
  readonly promise = new CallPromise<unknown>(() => this.run.turns.schedule());
  readonly run: Run;
  name = "";
  /** The name that the handler has given it, if any. */
  given: string | undefined;
  /** That name, or the type of its child. */
  subject: string | undefined;
  isRepeat = false;
  /** What earlier runs have recorded about it. */
  recorded: Call | undefined;
  reversal = Reversal.UNSPECIFIED;
  isInserted = false;
  /** The error that the handler has received. */
  failure: Thrown | undefined;
  /** A try that has no result may have taken effect. */
  isUncertain = false;
  /** It was made by middleware, and so outlives the handler. */
  isFromMiddleware = false;
  /** The handler has finished without its outcome. */
  isDropped = false;
  /** The handler has even returned, so that no later run needs it. */
  wasAbandoned = false;

  constructor(
    readonly scope: Scope,
    readonly kind: CallKind,
  ) {
    this.run = scope.run;
  }

  get id(): string {
    return idOf(this.kind, this.name);
  }

  get displayName(): string {
    return stepNameOf(this);
  }

  get label(): string {
    return `${CallKind[this.kind].toLowerCase()} ${JSON.stringify(this.name)}`;
  }

  /** Whether its place among the scope's calls matters. */
  get isOrdered(): boolean {
    return true;
  }

  /** A dormant wait has lost a race. It gets no outcome until it is awaited or raced again. */
  get isDormant(): boolean {
    return false;
  }

  /** The start of the command with which an operator resolves it. */
  get resolveCommand(): string {
    return resolveCommand(this.run.host.taskId, this.displayName);
  }

  /** Returns a promise if something must be read before it can be admitted. */
  prepare(): Promise<unknown> | undefined {
    return this.run.load();
  }

  admit(): void {
    this.recorded = this.run.ledger.find(this.kind, this.name);
    this.scope.checkRepeat(this);
    if (this.subject !== undefined)
      this.scope.checkSkippedSleep(this, `${this.kind} ${this.subject}`);
    if (this.kind !== CallKind.NOW) recordSeen(this.scope);
    if (this.recorded !== undefined && this.isReplayable(this.recorded))
      this.run.turns.replay(this, this.recorded);
    else this.run.turns.startLater(this);
  }

  /** Called once no recorded outcome is left to deliver, unless it has one itself. */
  start(): void {}

  /** The attempt or the enclosing step has been aborted. */
  abort?(reason: unknown): void;

  /** The handler has returned without its outcome. */
  abandon?(): void;

  /** Passes its outcome to the handler. */
  deliver({ status, value, thrown, hasFailures }: Outcome): void {
    if (status === CallStatus.FAILED) {
      this.failure = thrown ?? { error: this.errorOf(value) };
      this.run.failures.push(this);
      this.promise.rejectQuietly(this.failure.error);
    } else this.promise.resolve(status === CallStatus.TIMED_OUT ? undefined : this.resultOf(value));
    if ((this.failure !== undefined || hasFailures === true) && this.recorded?.isSeen !== true)
      this.scope.unseen.push(this);
  }

  factOf(type: FactType, fields?: FactFields): Fact {
    const { kind, name, reversal, isInserted, scope } = this;
    const isNested = scope.step !== undefined;
    return factOf({
      type,
      kind,
      name,
      scope: scope.prefix,
      isNested,
      isInserted,
      reversal,
      ...fields,
    });
  }

  record(type: FactType, fields?: FactFields, value = ""): void {
    this.run.append(this, this.factOf(type, fields), value);
  }

  /** Stops the task at this call. */
  stop(reason: string): void {
    this.scope.step?.discard();
    this.run.stop(this.factOf(FactType.STOPPED), reason);
  }

  stopUnstored(problem: string): void {
    this.stop(
      `${this.label} cannot be stored: ${problem}. Fix that, deploy and retry the task, which repeats the call with ` +
        `the same idempotency key. Or run ${this.resolveCommand} with --done and a --value`,
    );
  }

  protected takeGivenName(given: string): void {
    this.given = this.subject = given;
    this.takeName(this.scope.prefix + given);
  }

  protected takeName(fullName: string): void {
    ({ name: this.name, isRepeat: this.isRepeat } = this.scope.names.take(this.kind, fullName));
    if (this.scope.step === undefined) this.run.reached.add(this.id);
  }

  /** Records its outcome, which is delivered once it is durable. */
  protected finish(type: FactType, value = "", fields?: FactFields, thrown?: Thrown): void {
    // The mesh already has the value of an event.
    this.record(type, fields, fields?.slot === undefined ? value : "");
    const status = STATUSES[type] ?? CallStatus.COMPLETED;
    this.onFinished({ status, value, thrown, hasFailures: fields?.hasFailures });
  }

  protected onFinished(outcome: Outcome): void {
    this.run.turns.deliverLater(this, outcome, this.run.ledger.sequence);
  }

  protected isReplayable({ status }: Call): boolean {
    return status !== CallStatus.UNSPECIFIED && status !== CallStatus.OPEN;
  }

  protected errorOf(value: string): unknown {
    return restoreError(value, (loss) => (this.run.loss ??= loss));
  }

  protected resultOf(value: string): unknown {
    return parseResult(value);
  }
}

/** A step or an invocation. */
export abstract class Effect extends Operation {
  followsUndo = false;
  /** Its result, as JSON text. */
  result: string | undefined;

  constructor(
    scope: Scope,
    kind: CallKind,
    readonly policy: StepPolicy,
  ) {
    super(scope, kind);
    this.reversal = policy.reversal;
  }

  override admit(): void {
    super.admit();
    const { run, recorded } = this;
    this.followsUndo = run.hasReachedUndo;
    // A call that a deploy adds before every undo is recorded after them, but a rollback need not stop at it.
    const isLate = recorded === undefined ? run.hasUndos : recorded.reversal === Reversal.NONE;
    if (isLate && !this.followsUndo && this.reversal === Reversal.UNSPECIFIED)
      this.reversal = Reversal.NONE;
    // Only "none" withdraws the undo of an effect that has happened.
    if (this.reversal === Reversal.UNSPECIFIED && recorded?.status === CallStatus.COMPLETED)
      this.reversal = recorded.reversal;
    run.hasReachedUndo ||= this.reversal === Reversal.UNDO;
    run.hasUndos ||= run.hasReachedUndo;
    run.effects.set(this.id, this);
    run.rollback?.onReached(this);
    this.isUncertain = recorded?.isUncertain === true;
    if (recorded !== undefined && recorded.reversal !== this.reversal)
      this.record(FactType.DECLARED);
  }

  protected override onFinished(outcome: Outcome): void {
    this.result = outcome.value;
    if (this.run.rollback?.mustFinish(this) !== true) super.onFinished(outcome);
  }
}
