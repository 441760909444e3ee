// A task's step log: the steps that earlier runs stored and those that this run appends.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import type { NoticeKind } from "../../../contract/replay-notices.js";
import { type Step, StepKind, type StepWrite } from "../../../gen/mesh/v1/steps.js";
import { monotonicMs } from "../real-time.js";
import { unobserved } from "./timer-hook.js";

export interface StoredStep extends Pick<
  Step,
  "kind" | "name" | "status" | "value" | "fence" | "startedAtMs" | "finishedAtMs" | "wakeAtMs"
> {
  /** Index in the task's steps. */
  readonly position: number;
}

export type NewStep = Omit<StepWrite, "taskId" | "fence">;

export interface StepStore {
  /** False if the task cannot have steps yet. */
  readonly isResumed: boolean;
  /**
   * All steps as they are now, in the order of recording.
   * @param isLinearizable includes every committed write, but omits the markers
   */
  list(isLinearizable?: boolean): Promise<readonly StoredStep[]>;
  /** Resolves once the step is durable. */
  record(step: NewStep): Promise<void>;
  /** The attempt's signal. */
  readonly signal: AbortSignal;
}

/** The writes of this run are numbered from here, after everything that an earlier run can have stored. */
const FIRST_NEW_POSITION = 2 ** 24;
const MAX_NOTICE_SUBJECT = 200;

export class StepLog {
  isLoading = false;
  /** Whether this run has stored a step or started a wait of the handler. */
  hasProgressed = false;
  /** Whether it has stored any record. */
  hasCommitted = false;
  /** The characters in the values that this run has read and written. */
  length = 0;
  readonly #store: StepStore;
  readonly #beforeAppend: () => void;
  readonly #notices = new Set<string>();
  readonly #positions = new Map<string, readonly number[]>();
  #steps: readonly StoredStep[] | undefined;
  #byName: ReadonlyMap<string, StoredStep> = new Map();
  #loading: Promise<void> | undefined;
  #nextPosition = FIRST_NEW_POSITION;
  #lastNumber = 0;
  #unsent: { readonly step: NewStep; readonly queuedAtMs: number }[] = [];
  #lastBatch: Promise<readonly PromiseSettledResult<void>[]> = Promise.resolve([]);

  /**
   * @param steps the stored steps, if they have already been read
   * @param beforeAppend may append markers that must precede any other write
   */
  constructor(
    store: StepStore,
    steps: readonly StoredStep[] | undefined,
    beforeAppend: () => void,
  ) {
    this.#beforeAppend = beforeAppend;
    this.#store = store;
    if (steps !== undefined || !store.isResumed) this.#setSteps(steps ?? []);
  }

  get isLoaded(): boolean {
    return this.#steps !== undefined;
  }

  get hasAppended(): boolean {
    return this.#nextPosition > FIRST_NEW_POSITION;
  }

  /** The number of records, including those of this run. */
  get count(): number {
    return this.steps.length + this.#nextPosition - FIRST_NEW_POSITION;
  }

  /** The steps that earlier runs stored. Empty until `load` has resolved. */
  get steps(): readonly StoredStep[] {
    return this.#steps ?? [];
  }

  /** A log time that had already passed when the steps were read. */
  get newestAtMs(): number {
    const last = this.steps.at(-1);
    return last?.finishedAtMs ?? last?.startedAtMs ?? 0;
  }

  /** Rejects once the attempt is aborted. */
  async load(): Promise<void> {
    // Every caller waits equally long, so that calls continue in the order in which they were made.
    await (this.#loading ??= this.#read());
    this.#store.signal.throwIfAborted();
  }

  find(kind: StepKind, name: string): StoredStep | undefined {
    return this.#byName.size === 0 ? undefined : this.#byName.get(keyOf({ kind, name }));
  }

  /** A marker is a step that the SDK records for itself. */
  findMarker(name: string): StoredStep | undefined {
    return this.find(StepKind.RUN, RESERVED_STEP_PREFIX + name);
  }

  /** The markers whose names start with `prefix`, with the rest of each name. */
  *markers(prefix: string): Generator<readonly [string, StoredStep]> {
    const fullPrefix = RESERVED_STEP_PREFIX + prefix;
    for (const step of this.steps) {
      if (step.kind === StepKind.RUN && step.name.startsWith(fullPrefix))
        yield [step.name.slice(fullPrefix.length), step];
    }
  }

  /** The positions of the stored markers with this prefix. The log must be loaded. */
  positionsOf(prefix: string): readonly number[] {
    const positions =
      this.#positions.get(prefix) ?? Array.from(this.markers(prefix), ([, one]) => one.position);
    this.#positions.set(prefix, positions);
    return positions;
  }

  /** The last of them, or -1. */
  lastPositionOf(prefix: string): number {
    return this.steps.length === 0 ? -1 : (this.positionsOf(prefix).at(-1) ?? -1);
  }

  get isRollingBack(): boolean {
    return this.lastPositionOf("rollback:") > this.lastPositionOf("rolled-back:");
  }

  /** Whether the marker exists, and one with this prefix follows it. */
  precedes(marker: string, prefix: string): boolean {
    return (this.findMarker(marker)?.position ?? Infinity) < this.lastPositionOf(prefix);
  }

  /**
   * Resolves with the step's position once it is durable. Concurrent calls to the mesh could be reordered, so
   * only one batch of writes is in flight.
   */
  async append(step: NewStep): Promise<number> {
    this.#beforeAppend();
    const position = (this.#nextPosition += 1);
    const index = this.#unsent.push({ step, queuedAtMs: monotonicMs() }) - 1;
    if (index === 0) {
      this.#lastBatch = this.#lastBatch.then(() =>
        unobserved.allSettled(
          this.#unsent.splice(0).map((one) => this.#record(one.step, one.queuedAtMs)),
        ),
      );
    }
    const result = (await this.#lastBatch)[index];
    if (result?.status === "rejected") throw result.reason;
    this.hasCommitted = true;
    this.hasProgressed ||= !step.name.startsWith(RESERVED_STEP_PREFIX);
    this.length += step.value.length;
    return position;
  }

  appendMarker(name: string, value = "", durationMs = 0): Promise<number> {
    return this.append({
      kind: StepKind.RUN,
      name: RESERVED_STEP_PREFIX + name,
      value,
      durationMs,
    });
  }

  /** Appends a marker whose name ends in a number that no earlier marker has. */
  appendNumbered(prefix: string, value: string): Promise<number> {
    let number = this.#lastNumber + 1;
    while (this.findMarker(`${prefix}${number}`) !== undefined) number += 1;
    this.#lastNumber = number;
    return this.appendMarker(`${prefix}${number}`, value);
  }

  /** Reports a replay that may be wrong. Only operators read the marker, so it may be lost. */
  addNotice(kind: NoticeKind, subject: string): void {
    const name = `notice:${kind}:${Array.from(subject).slice(0, MAX_NOTICE_SUBJECT).join("")}`;
    if (this.findMarker(name) !== undefined || this.#notices.has(name)) return;
    this.#notices.add(name);
    const notice = {
      kind: StepKind.RUN,
      name: RESERVED_STEP_PREFIX + name,
      value: "",
      durationMs: 0,
    };
    // The first record of a workflow must be its own marker.
    (this.steps.length === 0 ? this.append(notice) : this.#store.record(notice)).catch(
      () => undefined,
    );
  }

  /** The mesh derives a step's start from its duration, so that must include the wait for earlier writes. */
  #record(step: NewStep, queuedAtMs: number): Promise<void> {
    const { kind, durationMs = 0 } = step;
    if (kind !== StepKind.RUN || durationMs === 0) return this.#store.record(step);
    return this.#store.record({
      ...step,
      durationMs: durationMs + Math.floor(monotonicMs() - queuedAtMs),
    });
  }

  async #read(): Promise<void> {
    if (this.isLoaded) return;
    this.isLoading = true;
    this.#setSteps(await this.#store.list().finally(() => (this.isLoading = false)));
  }

  #setSteps(steps: readonly StoredStep[]): void {
    this.#steps = [...steps];
    for (const { value = "" } of steps) this.length += value.length;
    this.#byName = new Map(steps.map((step) => [keyOf(step), step]));
  }
}

export function keyOf({ kind, name }: Pick<Step, "kind" | "name">): string {
  return `${kind} ${name}`;
}
