// Submits, invokes and waits for children.
import {
  type Call,
  CallKind,
  CallStatus,
  FactType,
  type ReadyOutcome,
  Reversal,
} from "../../../gen/mesh/v1/workflow.js";
import {
  AttemptAborted,
  type ChildCounts,
  ChildFailedError,
  type FinishedChildren,
  MeshRequestError,
  type TaskResult,
} from "../handler.js";
import { type ChildrenPolicy, type ChildSpec, parseResult, type StepPolicy } from "./arguments.js";
import { recordSeen } from "./effect-checks.js";
import type { Claim } from "./known-children.js";
import { Effect, Operation } from "./operation.js";
import { related, Request } from "./requests.js";
import type { Scope } from "./scope.js";
import { serializeError } from "./stored-errors.js";
import { currentTurn, endOfTurn } from "./turn.js";

export class Submission extends Request {
  readonly #spec: ChildSpec;
  /** Set while a new child waits to see whether the earlier ones are submitted again. */
  #heldClaim: Claim | undefined;

  constructor(scope: Scope, spec: ChildSpec) {
    super(scope, CallKind.SUBMIT);
    this.name = spec.request.type;
    this.#spec = spec;
  }

  override prepare(): Promise<unknown> | undefined {
    return this.run.children.load();
  }

  override admit(): void {
    const { children, rollback, turns } = this.run;
    const claim = this.#claim();
    // A rollback submits nothing, so this branch of the replay goes no further.
    if (rollback !== undefined && children.find(claim.id) === undefined) return;
    if (children.find(claim.id) === undefined) {
      this.scope.hasInserted ||= this.scope.isBeforePosition;
      this.scope.checkSkippedSleep(this, `${this.kind} ${this.name}`);
    }
    turns.requests.push(this);
    if (this.#mayReplace(claim)) this.#heldClaim = claim;
    else this.await(this.#send(claim));
  }

  override poll(): (() => void) | undefined {
    const claim = this.#heldClaim;
    this.#heldClaim = undefined;
    if (claim !== undefined) this.await(this.#send(claim));
    return super.poll();
  }

  async runNested(): Promise<{ id: string }> {
    const { run, scope } = this;
    scope.isMarked ||= scope.turn.isOver;
    const loading = run.children.load();
    if (loading !== undefined) await loading.catch((error: unknown) => this.#giveUp(error));
    const claim = this.#claim();
    // The other submissions of this turn may claim the remaining children.
    if (this.#mayReplace(claim)) await endOfTurn();
    try {
      return await this.#send(claim);
    } catch (error) {
      return error instanceof MeshRequestError ? await Promise.reject(error) : this.#giveUp(error);
    } finally {
      scope.turn = currentTurn();
    }
  }

  #giveUp(error: unknown): never {
    this.scope.step?.discard();
    this.run.fail(error);
    throw error;
  }

  #claim(): Claim {
    recordSeen(this.scope);
    return this.run.children.claim(this.scope, this.#spec);
  }

  #mayReplace(claim: Claim): boolean {
    const { children } = this.run;
    return !children.find(claim.id) && children.mayReplace(this.scope, this.#spec);
  }

  async #send(claim: Claim): Promise<{ id: string }> {
    const { children } = this.run;
    const problem = children.isStale(claim)
      ? `${staleChild(claim)}, or run ${this.resolveCommand} --done to keep it`
      : this.#mayReplace(claim) && unmatchedChild(this.name, this);
    if (problem !== false) this.stop(problem);
    if (problem !== false || this.run.isOver) throw new AttemptAborted("superseded");
    return { id: children.find(claim.id)?.taskId ?? (await children.submit(this.#spec, claim)) };
  }
}

export class Invocation extends Effect {
  readonly #spec: ChildSpec;
  #claim!: Claim;

  constructor(scope: Scope, spec: ChildSpec, policy: StepPolicy) {
    super(scope, CallKind.INVOKE, policy);
    this.subject = spec.request.type;
    this.#spec = spec;
  }

  override get isDormant(): boolean {
    return this.run.rollback?.mustFinish(this) !== true && this.promise.isAbandoned;
  }

  override prepare(): Promise<unknown> | undefined {
    return this.run.children.load();
  }

  override admit(): void {
    const { children } = this.run;
    const { id, origin } = children.claim(this.scope, this.#spec);
    this.takeName(`child:${this.#spec.request.type}:${id}`);
    // The first call has the child's effect, which must be undone only once.
    if (this.isRepeat) this.reversal = Reversal.NONE;
    super.admit();
    this.#claim = { id: this.recorded?.childId || id, origin };
    if (children.isStale(this.#claim) && this.recorded?.isResolved !== true)
      this.stop(
        `${staleChild(this.#claim)}, or run ${this.resolveCommand} with --done to keep it, or with --not-done to start a new one`,
      );
  }

  override start(): void {
    const [{ run, recorded, scope }, claim, { type }] = [this, this.#claim, this.#spec.request];
    const isNew = run.children.find(claim.id) === undefined;
    if (isNew && recorded === undefined && run.children.mayReplace(scope, this.#spec)) {
      const submission = new Submission(scope, this.#spec);
      submission.stop(unmatchedChild(type, submission));
      return;
    }
    const childId = run.children.find(claim.id)?.taskId ?? claim.id;
    if (recorded?.status !== CallStatus.OPEN || recorded.childId !== childId)
      this.record(FactType.STARTED, { childId });
    if (isNew && run.rollback === undefined) run.track(this.#submit());
    else this.#wait(childId);
  }

  /** The mesh's form of a failure is also that of converted journals. */
  protected override errorOf(value: string): unknown {
    const stored = parseResult(value) as TaskResult;
    return "message" in stored ? super.errorOf(value) : new ChildFailedError(stored);
  }

  async #submit(): Promise<void> {
    try {
      const childId = await this.run.children.submit(this.#spec, this.#claim, true);
      // Its unique key has matched another task.
      if (childId !== this.#claim.id) this.record(FactType.STARTED, { childId });
      this.#wait(childId);
    } catch (error) {
      if (!(error instanceof MeshRequestError)) throw error;
      this.finish(FactType.FAILED, serializeError(error), { isDefinite: true }, { error });
    }
  }

  #wait(taskId: string): void {
    this.run.waits.add(this, {
      poll: () => {
        const ready = this.run.ledger.find(this.kind, this.name)?.ready;
        return ready && { atMs: ready.atMs, end: () => this.#end(ready) };
      },
      describe: ({ childIds }) => childIds.push(taskId),
    });
  }

  #end({ type, value, isUncertain }: ReadyOutcome): void {
    if (type === FactType.COMPLETED) this.finish(type, value || "null");
    else {
      const error = new ChildFailedError(parseResult(value) as TaskResult);
      this.isUncertain = isUncertain;
      this.finish(type, serializeError(error), { isUncertain }, { error });
    }
  }
}

interface FinishedCounts extends ChildCounts {
  readonly index?: number;
  /** An operator can retry these, but a replay must see what the handler has acted on. */
  readonly failed?: Record<string, TaskResult["status"] | undefined>;
}

export class ChildrenWait extends Operation {
  readonly #policy: ChildrenPolicy;
  #digest = "";

  constructor(scope: Scope, policy: ChildrenPolicy) {
    super(scope, CallKind.CHILDREN);
    this.takeName(`${scope.prefix}children`);
    this.#policy = policy;
  }

  override get isDormant(): boolean {
    return this.promise.isAbandoned;
  }

  override admit(): void {
    this.#digest = this.run.children.digest;
    super.admit();
  }

  override start(): void {
    const [{ run, recorded }, { descendants, failFast }, digest] = [
      this,
      this.#policy,
      this.#digest,
    ];
    if (recorded?.status !== CallStatus.OPEN || recorded.digest !== digest)
      this.record(FactType.STARTED, { descendants, digest, failFast: failFast || undefined });
    run.waits.add(this, {
      poll: () => {
        const listed = run.ledger.find(this.kind, this.name);
        if (listed?.ready === undefined || listed.digest !== digest) return undefined;
        const { type, value, atMs, hasFailures } = listed.ready;
        return { atMs, end: () => this.finish(type, value, { descendants, hasFailures }) };
      },
      describe: (suspension) => {
        // The task must resume when the first of several waits ends.
        suspension.descendants = descendants && (suspension.descendants ?? true);
        suspension.children = true;
        if (failFast) suspension.failFast = true;
      },
    });
  }

  protected override isReplayable(call: Call): boolean {
    const hasSameChildren = call.digest === "" || call.digest === this.#digest;
    return super.isReplayable(call) && (hasSameChildren || this.run.rollback !== undefined);
  }

  /** `results` is not enumerable, so that a handler can return the counts as JSON. */
  protected override resultOf(value: string): FinishedChildren {
    const stored = parseResult(value) as Partial<FinishedCounts> | undefined;
    const { total = 0, completed = 0, dead = 0, cancelled = 0, index, failed } = stored ?? {};
    const [{ run }, relation] = [
      this,
      this.#policy.descendants ? "descendants" : "children",
    ] as const;
    // The other children may finish at any time, so a replay would see them differently.
    const listsOnlyFailed = completed + dead + cancelled < total;
    async function* results(): AsyncGenerator<TaskResult> {
      for await (const task of related(run, relation, total, index)) {
        const status = failed?.[task.id];
        if (status !== undefined) yield { ...task, status, result: null };
        else if (!listsOnlyFailed) yield task;
      }
    }
    const finished = { total, completed, dead, cancelled, results };
    return Object.defineProperty(finished, "results", { enumerable: false });
  }
}

function unmatchedChild(type: string, { resolveCommand }: Submission): string {
  return (
    `a child of type "${type}" is new, while an earlier one has not been submitted again, so it could be that ` +
    `child or another: give each child a key from the start. To submit the new children in addition to the earlier ones, run ${resolveCommand} --not-done`
  );
}

function staleChild({ id }: Claim): string {
  return `child ${id} was submitted with other data before a rollback or a retry from a step: give it another key, deploy and retry the task`;
}
