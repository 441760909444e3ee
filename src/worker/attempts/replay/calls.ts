// The calls that a handler has made in this run, compared by name with those that earlier runs recorded.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import type { StepLog, StoredStep } from "../steps/step-log.js";

/** The replay could run a child twice, skip one, use another branch's result or take another branch than before. */
export class ReplayDivergedError extends Error {
  override readonly name = "ReplayDivergedError";
}

/** Set in a workflow. */
export interface CallNames {
  /** The label without the number of a repeated name. */
  readonly name?: string | undefined;
  /** Replaces the key across runs, because a step that has been undone gets another label. */
  readonly identity?: string;
}

export interface Call extends CallNames {
  /** Such as `step "charge"`. */
  readonly label: string;
  /** The label and how often it has been used. It is the same in every run. */
  readonly key: string;
  /** The call's outcome, if it was stored before this run. */
  stored?: StoredStep | undefined;
  /** The call's outcome has a position in the step log, but has not reached the handler. */
  isSettling?: boolean;
  /** That outcome is an error. */
  hasFailed?: boolean;
  /** Set if the call followed I/O or a native timer, or the outcome of another task, as it does behind a limiter. */
  trigger?: "io" | "task" | undefined;
}

export interface RecordedCall {
  readonly step: StoredStep;
  readonly key: string;
  /** The log time of its record. */
  readonly atMs: number;
}

export class Calls {
  /** The steps and waits whose outcome has not reached the handler, by key. */
  readonly open = new Map<string, Call>();
  /** The step or wait whose outcome the handler received last. */
  lastDelivered: Call | undefined;
  deliveries = 0;
  /** The highest position among the stored outcomes that the handler has received. */
  lastStoredPosition = -1;
  /** Whether a call other than the first has followed a native timer or I/O, instead of an outcome. */
  hasUnprompted = false;
  /** Whether the handler has made a call while another was open. */
  hasOverlapped = false;
  readonly #log: StepLog;
  /** How often each label was called. A step is called again after it has failed. */
  readonly #counts = new Map<string, number>();
  #recorded: readonly RecordedCall[] | undefined;
  #unusedJson: string | undefined;

  constructor(log: StepLog) {
    this.#log = log;
  }

  /** The steps and waits of earlier runs, by position. The log must be loaded. */
  get recorded(): readonly RecordedCall[] {
    return (this.#recorded ??= recordedCalls(this.#log));
  }

  /** The last recorded call, unless this run has made it too. */
  get lastUnreached(): RecordedCall | undefined {
    const last = this.recorded.at(-1);
    return last === undefined || this.wasCalled(last.key) ? undefined : last;
  }

  get isEmpty(): boolean {
    return this.#counts.size === 0;
  }

  begin(label: string, isUnprompted: boolean): Call {
    this.hasUnprompted ||= isUnprompted && this.#counts.size > 0;
    this.hasOverlapped ||= this.open.size > 0;
    const count = (this.#counts.get(label) ?? 0) + 1;
    this.#counts.set(label, count);
    return { label, key: `${count} ${label}` };
  }

  wasCalled(key: string): boolean {
    return Number.parseInt(key, 10) <= (this.#counts.get(labelOf(key)) ?? 0);
  }

  /**
   * Stores which recorded steps this run has passed without asking for them, if that has changed. Only operators
   * read the marker, so a failed write is ignored.
   */
  recordUnused(hasReturned: boolean): Promise<unknown> | undefined {
    if (this.#log.steps.length === 0) return undefined;
    const reached = this.recorded.findLastIndex(({ key }) => hasReturned || this.wasCalled(key));
    const unused = this.recorded.slice(0, reached + 1).filter(({ key }) => !this.wasCalled(key));
    const json = JSON.stringify(unused.map(({ step }) => step.position));
    this.#unusedJson ??= [...this.#log.markers("unused:")].at(-1)?.[1].value ?? "[]";
    if (json === this.#unusedJson) return undefined;
    this.#unusedJson = json;
    return this.#log.appendNumbered("unused:", json).catch(() => undefined);
  }
}

/** Omits events that arrived before their wait, and nested steps, which a replay skips with their outer step. */
function recordedCalls(log: StepLog): RecordedCall[] {
  const nested = Array.from(log.markers("nested:"), ([, { position, value = '""' }]) => ({
    from: position,
    to: log.find(StepKind.RUN, JSON.parse(value) as string)?.position ?? Infinity,
  }));
  return log.steps.flatMap((step) => {
    const { kind, name, position, fence, startedAtMs, finishedAtMs = 0 } = step;
    const atMs = kind === StepKind.RUN ? finishedAtMs : startedAtMs;
    if (name.startsWith(RESERVED_STEP_PREFIX)) {
      const wait = /^\w+:(?:waiting|children):(\d+)/.exec(name)?.[1];
      return wait === undefined ? [] : { step, atMs, key: `${wait} waitForChildren` };
    }
    const isNested =
      kind === StepKind.RUN && nested.some(({ from, to }) => from < position && position < to);
    return fence === 0 || isNested ? [] : { step, atMs, key: `1 ${labelFor(step)}` };
  });
}

export function isStep({ key }: Pick<Call, "key">): boolean {
  return labelOf(key).startsWith("step ");
}

export function labelOf(key: string): string {
  return key.slice(key.indexOf(" ") + 1);
}

/** The inverse of `labelFor`. */
export function nameIn(label: string): string {
  return label.slice(label.indexOf('"') + 1, -1);
}

export function labelFor({ kind, name }: Pick<StoredStep, "kind" | "name">): string {
  if (kind === StepKind.RUN) return `step "${name}"`;
  return `${kind === StepKind.SLEEP ? "sleep" : "waitForEvent"} "${name}"`;
}
