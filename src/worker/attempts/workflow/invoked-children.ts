// Stops the children of `ctx.invoke` before a rollback runs its undos.
//
// In a task with undos, an `invoked:` marker precedes each such child, so stopping it does not depend on a replay.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { childStepOf } from "../../../contract/marker-names.js";
import { StepKind, StepStatus, type Suspension } from "../../../gen/mesh/v1/steps.js";
import { ChildFailedError, NonRetryableError } from "../handler.js";
import type { StoppedChild } from "../mesh-requests.js";
import type { RunState } from "../replay/run-state.js";
import { tryIdOf } from "../steps/step-errors.js";
import { UNDOABLE_GRACE_MS } from "../steps/step-function.js";
import { unobserved } from "../steps/timer-hook.js";
import { childEventOf, type InvokedChild, MAX_NAMED_CHILDREN } from "./child-results.js";
import type { FinalErrors } from "./final-errors.js";
import {
  announceTry,
  cancelledStepOf,
  fateOfFailure,
  isAccepted,
  type Problem,
  undoneAt,
  undoneMarkerOf,
} from "./undo-record.js";
import { hasLostResult, storeUnstored } from "./unstored-results.js";

/** By the state of a child. The mesh wakes the task as soon as a child finishes, but not for the other changes. */
const POLL_MS = { spared: 1_000, "open-descendants": 5_000, "rolling-back": 60_000 };

export class InvokedChildren {
  readonly #run: RunState;
  readonly #errors: FinalErrors;
  /** The slots of the open children that have no marker, by ID. */
  readonly #unmarked = new Map<string, string>();
  /** The children that this run has seen. */
  readonly #seen = new Set<string>();
  readonly #announced: Set<string>;
  #hasUndos: boolean;

  constructor(
    run: RunState,
    errors: FinalErrors,
    announced: Iterable<string>,
    readonly wasSubmitted: (id: string) => boolean,
  ) {
    this.#run = run;
    this.#errors = errors;
    this.#announced = new Set(announced);
    this.#hasUndos = this.#announced.size > 0;
  }

  /** Call it before a child is submitted, and before a replay waits for it. */
  onOpen({ id, type, slot, undo }: InvokedChild): void {
    if (!this.#seen.has(id) && !this.#run.log.findMarker(`invoked:${id}`))
      this.#unmarked.set(id, slot);
    this.#seen.add(id);
    if (undo !== undefined) this.announce(childStepOf(type, id));
    if (this.#hasUndos) this.onUndo();
  }

  onFinished(id: string): void {
    this.#unmarked.delete(id);
  }

  /** Call it before the task announces an undo. */
  onUndo(): void {
    const run = this.#run;
    this.#hasUndos = true;
    for (const [id, slot] of this.#unmarked)
      run.beforeNextEffect(run.log.appendMarker(`invoked:${id}`, JSON.stringify(slot)), "a child");
    this.#unmarked.clear();
  }

  /** Announces the undo of a step that this run does not try itself. */
  announce(step: string): void {
    if (this.#announced.has(step)) return;
    this.#announced.add(step);
    this.onUndo();
    this.#run.beforeNextEffect(announceTry(this.#run, step, tryIdOf(step, 0)), "an undo");
  }

  /**
   * Cancels the open children, and stores what became of them.
   * @returns what has gone wrong, or the suspension after which to call it again
   */
  async stop(): Promise<Problem[] | Partial<Suspension>> {
    const { log, options } = this.#run;
    const startedAt = log.lastPositionOf("rollback:");
    const grace = { kind: StepKind.SLEEP, name: `${RESERVED_STEP_PREFIX}grace:${startedAt}` };
    const graceStatus = log.find(grace.kind, grace.name)?.status;
    const undoable = childIdsIn(this.#announced);
    const completed = childIdsIn(log.steps.map(({ name }) => name));
    const stopping = Array.from(log.markers("invoked:"), ([id]) => id)
      .filter((id) => !completed.has(id) && undoneAt(log, cancelledStepOf(id)) < startedAt)
      .flatMap(
        (id) =>
          options.stopChild?.(id, undoable.has(id) && graceStatus !== StepStatus.COMPLETED) ?? [],
      );
    const children = await unobserved.all(stopping);
    const problems = await unobserved.all(
      children.map((child) => this.#store(child, undoable.has(child.id))),
    );
    const has = (state: string): boolean => children.some((child) => child.state === state);
    const snoozeMs = Object.entries(POLL_MS).find(([state]) => has(state))?.[1];
    // The replay needs the stored outcomes in its log, so it takes a new run.
    if (snoozeMs === undefined) return log.hasCommitted ? {} : problems.flat();
    if (has("spared") && graceStatus === undefined)
      await log.append({ ...grace, value: "", durationMs: UNDOABLE_GRACE_MS });
    const events = children
      .filter(({ state }) => state === "spared" || state === "rolling-back")
      .slice(0, MAX_NAMED_CHILDREN)
      .map(({ id }) => childEventOf(id));
    return { children: true, descendants: has("open-descendants"), events, snoozeMs };
  }

  async #store(child: StoppedChild, hasUndo: boolean): Promise<Problem[]> {
    const [{ log, fence }, errors, { id, type }] = [this.#run, this.#errors, child];
    const name = childStepOf(type, id);
    const reportUnknown = async (problem: string): Promise<Problem[]> => {
      if (!isAccepted(log, id)) return [{ text: `child ${id} ${problem}`, unknown: [id] }];
      await log.appendMarker(undoneMarkerOf({ name, fence }));
      return [];
    };
    const markStopped = (): Promise<Problem[]> =>
      log.appendMarker(undoneMarkerOf({ name: cancelledStepOf(id), fence })).then(() => []);
    if (undoneAt(log, name) >= 0) return [];
    const hasFailure = (fateOfFailure(log, type, id) ?? "restarted") !== "restarted";
    switch (child.state) {
      case "spared":
      case "rolling-back":
      case "open-descendants":
        return [];
      case "rollback-failed":
        return [
          {
            text: `the rollback of child ${child.failedId} failed, so first run "taskmesh retry ${child.failedId}"`,
          },
        ];
      case "missing":
      case "forbidden":
        // The mesh retains a child, so only a scoped token can miss one that was submitted.
        if (child.state === "missing" && !this.wasSubmitted(id)) return markStopped();
        return reportUnknown(
          "cannot be cancelled with this worker's token, so stop and reverse it",
        );
      case "completed":
        if (!hasUndo) log.addNotice("unstopped-child", type);
        try {
          if (hasUndo) await log.append({ kind: StepKind.RUN, name, value: child.resultJson });
          return [];
        } catch (error) {
          if (!(error instanceof NonRetryableError)) throw error;
          return reportUnknown("has completed, but its result cannot be stored, so reverse it");
        }
      case "dead":
        if (hasFailure) await errors.storeEnded(name);
        else {
          const error = new ChildFailedError({ ...child, status: "dead" });
          await errors.storeEnded(name, error);
          if (hasLostResult(error)) await storeUnstored(this.#run, name, error);
        }
        if (child.hasEffects) log.addNotice("unstopped-child", type);
        return child.canContinue && fateOfFailure(log, type, id) !== "replaced"
          ? markStopped()
          : [];
      case "interrupted":
      case "started":
      case "cancelled":
        if (hasFailure) return [];
        if (child.state === "interrupted" && hasUndo)
          return reportUnknown("was interrupted, so check it, and reverse any effect");
        if (child.state !== "cancelled") log.addNotice("unstopped-child", type);
        return markStopped();
    }
  }
}

/** The inverse of `childStepOf`. Other names are skipped. */
function childIdsIn(steps: Iterable<string>): Set<string> {
  return new Set([...steps].flatMap((name) => /^child:.*:(.+)$/.exec(name)?.[1] ?? []));
}
