// The durable steps and waits of one run of a handler.
//
// A wait that is not over returns a promise that never settles, so no `catch` block can mistake it for a
// failure. The run is suspended once it has an open wait and no work in flight.
import { AsyncLocalStorage } from "node:async_hooks";
import { STEP_LIMITS, SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { isPlain } from "../../contract/input/text-rule.js";
import { warnOfJsonLoss } from "../../contract/task-types/warnings.js";
import {
  type Step,
  StepKind,
  StepStatus,
  type StepWrite,
  type Suspension,
} from "../../gen/mesh/v1/steps.js";
import { type AsJson, type EventOptions, NonRetryableError } from "./handler.js";
import { resultOf } from "./outcome.js";
import { own } from "./own-builtins.js";
import { guardRace } from "./race-guard.js";

export type StoredStep = Pick<Step, "kind" | "name" | "status" | "value">;
export type NewStep = Omit<StepWrite, "taskId" | "fence">;

export interface StepStore {
  /** Returns what an earlier run stored. Rejects once the attempt is aborted. */
  find(kind: StepKind, name: string, durationMs?: number): Promise<StoredStep | undefined>;
  /** Resolves once the step is durable. */
  record(step: NewStep): Promise<void>;
}

export interface StepScope {
  readonly owner: Steps;
  readonly name: string;
  readonly parent: StepScope | undefined;
  isRunning: boolean;
  /** Set if the function snoozed. Its result is then void, even if it caught the error. */
  snoozed?: TaskSnoozed;
}

/** Thrown by `ctx.snooze` to stop the handler. */
export class TaskSnoozed extends Error {
  override readonly name = "TaskSnoozed";

  constructor(readonly snoozeMs: number) {
    super(`the task is snoozed for ${snoozeMs} ms`);
  }
}

/** Prefix of the steps that the SDK records for itself. */
export const RESERVED_PREFIX = "taskmesh:";
/** Returned by a wait that is not over. */
const OPEN = Symbol("open");

const scopes = new AsyncLocalStorage<StepScope>();
/** Handlers may change JSON for themselves. */
const parse: (text: string) => unknown = JSON.parse;

export class Steps {
  readonly #store: StepStore;
  readonly #taskType: string;
  readonly #onSuspended: (suspension: Suspension) => void;
  readonly #usedNames = new Set<string>();
  readonly #waits = new Set<Partial<Suspension>>();
  #snoozeMs: number | undefined;
  #inFlight = 0;
  /** Set while the handler has finished and some of its steps have not. */
  #onDrained: (() => void) | undefined;
  #isSuspended = false;
  #isClosed = false;
  #isCheckScheduled = false;

  constructor(store: StepStore, taskType: string, onSuspended: (suspension: Suspension) => void) {
    this.#store = store;
    this.#taskType = taskType;
    this.#onSuspended = onSuspended;
  }

  /** The step from whose function the caller was reached, if any. */
  get scope(): StepScope | undefined {
    const scope = scopes.getStore();
    return scope?.owner === this ? scope : undefined;
  }

  step<Result>(name: string, run: () => Result): Promise<AsJson<Awaited<Result>>> {
    const result = this.#start(async () => {
      if (typeof run !== "function")
        throw new NonRetryableError("ctx.step takes a name and a function");
      const key = this.#claim("step", name);
      const stored = await this.#store.find(StepKind.RUN, name);
      const json = stored === undefined ? await this.#execute(name, key, run) : stored.value;
      return valueOf(json) as AsJson<Awaited<Result>>;
    });
    return guardRace(result);
  }

  sleep(name: string, ms: number): Promise<void> {
    return this.#wait("sleep", { sleeps: [name] }, async () => {
      this.#claim("sleep", name);
      const step = await this.#outcome(StepKind.SLEEP, name, checkedDuration("ctx.sleep: ms", ms));
      if (step !== undefined) return undefined;
      return OPEN;
    });
  }

  waitForEvent<Value>(name: string, options: EventOptions = {}): Promise<Value | undefined> {
    return this.#wait<Value | undefined>("waitForEvent", { events: [name] }, async () => {
      this.#claim("waitForEvent", name);
      const step = await this.#outcome(StepKind.EVENT, name, checkedTimeout(options));
      if (step?.status === StepStatus.TIMED_OUT) return undefined;
      if (step !== undefined) return (valueOf(step.value) ?? null) as Value;
      return OPEN;
    });
  }

  /** @param check returns undefined while a child is unfinished */
  waitForChildren<Children>(check: () => Promise<Children | undefined>): Promise<Children> {
    return this.#wait<Children>("waitForChildren", { children: true }, async () => {
      const children = await check();
      if (children !== undefined) return children;
      return OPEN;
    });
  }

  snooze(ms: number): never {
    this.#snoozeMs ??= checkedDuration("ctx.snooze: ms", ms);
    this.#checkIdle();
    const error = new TaskSnoozed(this.#snoozeMs);
    for (let { scope } = this; scope !== undefined; scope = scope.parent) scope.snoozed = error;
    throw error;
  }

  /** Postpones any suspension until `work` has settled. */
  async track<Value>(work: () => Promise<Value | typeof OPEN>): Promise<Value> {
    if (this.#isSuspended && this.#isClosed) return never();
    this.#inFlight += 1;
    try {
      const value = await work();
      if (value !== OPEN) return value;
    } catch (error) {
      // A snooze inside a step is not a failure of that step.
      if (this.#snoozeMs === undefined || this.scope?.isRunning === true) throw error;
    } finally {
      this.#inFlight -= 1;
      if (!this.#isSuspended) this.#checkIdle();
    }
    return never();
  }

  /** The handler has finished. Lets its steps in flight commit, so that a retry does not repeat them. */
  async drain(): Promise<void> {
    if (this.#snoozeMs !== undefined || this.#inFlight > 0) {
      await new Promise<void>((resolve) => {
        this.#onDrained = resolve;
        this.#checkIdle();
      });
      this.#onDrained = undefined;
    }
    // Nothing depends on a wait that the handler has left behind.
    if (!this.#isSuspended) this.#waits.clear();
  }

  close(): void {
    this.#isClosed = true;
  }

  #start<Value>(work: () => Promise<Value | typeof OPEN>): Promise<Value> {
    const isEnding =
      this.#isClosed ||
      this.#isSuspended ||
      this.#snoozeMs !== undefined ||
      this.#onDrained !== undefined;
    // A step in flight needs its nested steps in order to finish.
    if (!isEnding || this.scope?.isRunning === true) return this.track(work);
    this.#checkIdle();
    return never();
  }

  #wait<Value>(
    method: string,
    wait: Partial<Suspension>,
    work: () => Promise<Value | typeof OPEN>,
  ): Promise<Value> {
    const { scope } = this;
    if (scope?.isRunning === true) {
      const message = `ctx.${method} cannot be called inside step "${scope.name}"; call it between steps`;
      return Promise.reject(new NonRetryableError(message));
    }
    let isAbandoned = false;
    const outcome = this.#start<Value>(async () => {
      const value = await work();
      if (value === OPEN && !isAbandoned) this.#waits.add(wait);
      return value;
    });
    return guardRace(outcome, () => {
      isAbandoned = true;
      this.#waits.delete(wait);
    });
  }

  async #execute(name: string, key: string, run: () => unknown): Promise<string> {
    const scope: StepScope = { owner: this, name, parent: this.scope, isRunning: true };
    const beganMs = own.elapsedMs();
    let result: unknown;
    try {
      result = await scopes.run(scope, async () => await run());
    } catch (error) {
      this.#usedNames.delete(key);
      throw error;
    } finally {
      scope.isRunning = false;
    }
    if (scope.snoozed !== undefined) throw scope.snoozed;
    const durationMs = Math.round(own.elapsedMs() - beganMs);
    const value = serialize(name, result);
    warnOfJsonLoss(this.#taskType, "step result", result);
    await this.#store.record({ kind: StepKind.RUN, name, value, durationMs });
    return value;
  }

  /** Records a new wait. Returns undefined until the wait is over. */
  async #outcome(
    kind: StepKind,
    name: string,
    durationMs: number | undefined,
  ): Promise<StoredStep | undefined> {
    const stored = await this.#store.find(kind, name, durationMs);
    if (stored === undefined) await this.#store.record({ kind, name, value: "", durationMs });
    return stored?.status === StepStatus.WAITING ? undefined : stored;
  }

  #claim(method: string, name: string): string {
    const max = STEP_LIMITS.nameLength;
    if (typeof name !== "string" || name === "" || name.length > max || !isPlain(name)) {
      throw new NonRetryableError(
        `ctx.${method}: name must be a string of 1 to ${max} characters, without control characters`,
      );
    }
    if (name.startsWith(RESERVED_PREFIX)) {
      throw new NonRetryableError(`ctx.${method}: name must not start with "${RESERVED_PREFIX}"`);
    }
    const key = `ctx.${method}("${name}")`;
    if (this.#usedNames.has(key)) {
      throw new NonRetryableError(
        `${key} was called twice in one run; give each call a unique name, such as "${name}-2"`,
      );
    }
    this.#usedNames.add(key);
    return key;
  }

  #checkIdle(): void {
    if (
      this.#inFlight > 0 ||
      (this.#waits.size === 0 && (this.#snoozeMs ?? this.#onDrained) === undefined)
    )
      return;
    if (this.#isCheckScheduled) return;
    this.#isCheckScheduled = true;
    // A parallel branch may start its next step in this turn of the event loop.
    own.setImmediate(() => {
      this.#isCheckScheduled = false;
      if (this.#inFlight > 0 || this.#isClosed) return;
      const suspension = this.#suspension();
      if (suspension !== undefined) {
        this.#isSuspended = true;
        this.#onSuspended(suspension);
      }
      this.#onDrained?.();
    });
  }

  #suspension(): Suspension | undefined {
    const snoozeMs = this.#snoozeMs;
    // Other waits must not cut a snooze short.
    if (snoozeMs !== undefined) return { sleeps: [], events: [], children: false, snoozeMs };
    if (this.#onDrained !== undefined || this.#waits.size === 0) return undefined;
    const waits = [...this.#waits];
    return {
      sleeps: waits.flatMap((wait) => wait.sleeps ?? []),
      events: waits.flatMap((wait) => wait.events ?? []),
      children: waits.some((wait) => wait.children === true),
    };
  }
}

/** A new promise each time, so that the abandoned handler can be garbage-collected. */
function never(): Promise<never> {
  return new Promise(() => undefined);
}

function serialize(name: string, value: unknown): string {
  if (value === undefined) return "";
  const result = resultOf(value, STEP_LIMITS.valueBytes);
  if (result.kind === "result") return result.json;
  const reason = result.failure.error?.message.replace("the handler's", "its");
  throw new NonRetryableError(`step "${name}" cannot be stored: ${reason}`);
}

function valueOf(json: string | undefined): unknown {
  return json === undefined || json === "" ? undefined : parse(json);
}

/** A negative duration is zero, because `deadline - Date.now()` is negative on replay. */
function checkedDuration(field: string, ms: unknown): number {
  if (typeof ms === "number" && ms <= SUBMISSION_LIMITS.aheadMs) return Math.max(0, Math.ceil(ms));
  throw new NonRetryableError(`${field} must be a number of milliseconds, at most 10 years`);
}

function checkedTimeout(options: unknown): number | undefined {
  if (
    typeof options !== "object" ||
    options === null ||
    Object.keys(options).some((name) => name !== "timeoutMs")
  ) {
    throw new NonRetryableError("ctx.waitForEvent: options must be { timeoutMs }");
  }
  const timeoutMs = (options as EventOptions).timeoutMs ?? Infinity;
  return timeoutMs === Infinity
    ? undefined
    : checkedDuration("ctx.waitForEvent: timeoutMs", timeoutMs);
}
