// An in-memory step store for unit tests. Time is simulated, so waits finish immediately.
import { RESERVED_STEP_PREFIX } from "../../contract/input/request-limits.js";
import { noticeOf } from "../../contract/replay-notices.js";
import { warnAboutUnsafeReplay } from "../../contract/task-types/warnings.js";
import {
  type ReplayNotice,
  StepKind,
  StepStatus,
  type Suspension,
} from "../../gen/mesh/v1/steps.js";
import type { NewStep, StepStore, StoredStep } from "../../worker/attempts/steps/step-log.js";

type Values = Readonly<Record<string, unknown>>;

export class MemorySteps implements StepStore {
  readonly steps: Record<string, unknown> = {};
  readonly sleeps: Record<string, number> = {};
  readonly notices: ReplayNotice[] = [];
  readonly isResumed = true;
  readonly #records = new Map<string, StoredStep>();
  readonly #events: Values;
  #nowMs = 0;
  #endlessWaitError: Error | undefined;

  constructor(
    steps: Values,
    events: Values,
    readonly signal: AbortSignal,
  ) {
    this.#events = events;
    for (const [name, value] of Object.entries(steps))
      this.#add({
        kind: StepKind.RUN,
        name,
        value: value === undefined ? "" : JSON.stringify(value),
      });
  }

  get stored(): readonly StoredStep[] {
    return Array.from(this.#records.values(), (step) =>
      (step.finishedAtMs ?? 0) > this.#nowMs
        ? { ...step, status: StepStatus.WAITING, finishedAtMs: undefined }
        : step,
    );
  }

  list(): Promise<readonly StoredStep[]> {
    const endlessWaitError = this.#endlessWaitError;
    this.#endlessWaitError = undefined;
    return endlessWaitError === undefined
      ? Promise.resolve(this.stored)
      : Promise.reject(endlessWaitError);
  }

  record(step: NewStep): Promise<void> {
    const notice = noticeOf(step.name);
    if (notice !== undefined) {
      this.notices.push(notice);
      warnAboutUnsafeReplay(notice.message);
    }
    this.#add(step.kind === StepKind.UNDOABLE ? { ...step, kind: StepKind.RUN } : step);
    return Promise.resolve();
  }

  /** Starts a rollback as the mesh does, if a step has an undo. Returns whether it did. */
  startRollback(): boolean {
    const prefix = `${RESERVED_STEP_PREFIX}undoable:`;
    const isUndoable = this.stored.some(({ name }) => name.startsWith(prefix));
    if (isUndoable) this.mark("rollback");
    return isUndoable;
  }

  mark(marker: "rollback" | "rolled-back"): void {
    const name = `${RESERVED_STEP_PREFIX}${marker}:${this.#records.size}`;
    this.#add({ kind: StepKind.RUN, name, value: "" });
  }

  /** Moves the clock to the end of the earliest of these waits. If none ends, the next `list` fails. */
  advance({ sleeps, events }: Pick<Suspension, "sleeps" | "events">): void {
    const endMs = Math.min(
      ...sleeps.map((name) => this.#finishTimeOf(StepKind.SLEEP, name)),
      ...events.map((name) => this.#finishTimeOf(StepKind.EVENT, name)),
    );
    if (endMs === Infinity) {
      this.#endlessWaitError = new Error(
        `the handler would wait forever for event "${events[0]}"; add it to fakeContext({ events })`,
      );
    } else {
      this.#nowMs = Math.max(this.#nowMs, endMs);
    }
  }

  #finishTimeOf(kind: StepKind, name: string): number {
    return this.#records.get(`${kind} ${name}`)?.finishedAtMs ?? Infinity;
  }

  #add({ kind, name, value, durationMs = Infinity }: NewStep): void {
    if (this.#records.has(`${kind} ${name}`)) return;
    const position = this.#records.size;
    const step: StoredStep = {
      kind,
      name,
      value,
      position,
      fence: 1,
      // The step starts after every step that has finished, as in a mesh.
      startedAtMs: this.#nowMs + 1,
      status: StepStatus.COMPLETED,
      finishedAtMs: this.#nowMs,
    };
    this.#records.set(`${kind} ${name}`, step);
    if (kind === StepKind.RUN) {
      if (!name.startsWith(RESERVED_STEP_PREFIX))
        this.steps[name] = value === "" ? undefined : JSON.parse(value);
    } else if (kind === StepKind.EVENT && Object.hasOwn(this.#events, name)) {
      step.value = JSON.stringify(this.#events[name]);
    } else {
      step.finishedAtMs = this.#nowMs + durationMs;
      if (kind === StepKind.EVENT) step.status = StepStatus.TIMED_OUT;
      else if (!name.startsWith(RESERVED_STEP_PREFIX)) this.sleeps[name] = durationMs;
    }
  }
}
