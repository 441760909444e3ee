// The reserved step names that the mesh interprets, and what they show about a workflow's errors.
import { childStepOf, markedName } from "../../contract/marker-names.js";
import { RESERVED_STEP_PREFIX } from "../../contract/input/request-limits.js";
import { type Step, StepKind } from "../../gen/mesh/v1/steps.js";

/** The prefix of each kind of name. docs/reference/worker-protocol.md describes them. */
export const MARKER = {
  backoff: `${RESERVED_STEP_PREFIX}backoff:`,
  child: `${RESERVED_STEP_PREFIX}child:`,
  invoked: `${RESERVED_STEP_PREFIX}invoked:`,
  late: `${RESERVED_STEP_PREFIX}late:`,
  rerun: `${RESERVED_STEP_PREFIX}rerun:`,
  rolledBack: `${RESERVED_STEP_PREFIX}rolled-back:`,
  rollback: `${RESERVED_STEP_PREFIX}rollback:`,
  undoable: `${RESERVED_STEP_PREFIX}undoable:`,
  undone: `${RESERVED_STEP_PREFIX}undone:`,
} as const;

const TRY_MARKER = new RegExp(
  `^${RESERVED_STEP_PREFIX}(failed|final|ended|handled):(\\d+):(.*)$`,
  "s",
);
const PHASES = [MARKER.rollback, MARKER.rolledBack, MARKER.rerun];

type StepName = Pick<Step, "kind" | "name">;
type ChildTest = (child: { readonly type: string; readonly id: string }) => boolean;

/** The error after which a step stopped retrying. */
export interface FinalError {
  /** The task died of it. */
  readonly isFatal: boolean;
  /** The handler made a call after it, so a plain retry replays the error. */
  readonly isHandled: boolean;
  /** It is that of an invoked child, and a rollback has followed. The handler submits a new child on a retry. */
  readonly isReplaced: boolean;
}

/** The steps that have no result and whose last try has a final error, by marked name. */
export function finalErrorsOf(records: readonly StepName[]): ReadonlyMap<string, FinalError> {
  const lastTries = new Map<string, { readonly count: string; readonly markers: Set<string> }>();
  for (const { kind, name } of records) {
    if (kind !== StepKind.RUN) continue;
    if (PHASES.some((prefix) => name.startsWith(prefix)))
      for (const [step, { markers }] of lastTries)
        if (step.startsWith("child:")) enterPhase(name, markers);
    const [, marker, count = "", step = ""] = TRY_MARKER.exec(name) ?? [];
    const last = lastTries.get(step);
    if (marker === undefined) lastTries.delete(markedName(name));
    else if (marker === "failed") lastTries.set(step, { count, markers: new Set() });
    else if (last?.count === count) last.markers.add(marker);
  }
  const errors = new Map<string, FinalError>();
  for (const [step, { markers }] of lastTries) {
    if (markers.has("final"))
      errors.set(step, {
        isFatal: markers.has("ended"),
        isHandled: markers.has("handled"),
        isReplaced: markers.has("replaced"),
      });
  }
  return errors;
}

/** Once a retry has replaced a child, its error is not the cause of the next death. */
function enterPhase(phase: string, markers: Set<string>): void {
  if (phase.startsWith(MARKER.rolledBack)) markers.add("replaced");
  else if (markers.has("replaced") && (phase.startsWith(MARKER.rerun) || !markers.has("handled")))
    markers.delete("ended");
}

/** Tests whether a rollback has stopped or undone an invoked child. Only the handler may start it again. */
export function undoneChildrenOf(records: readonly StepName[]): ChildTest {
  const subjects = new Set(
    records
      .filter(({ kind, name }) => kind === StepKind.RUN && name.startsWith(MARKER.undone))
      .map(({ name }) => name.slice(MARKER.undone.length).replace(/^\d+:/, "")),
  );
  return ({ type, id }) =>
    subjects.has(`cancelled:${id}`) || subjects.has(markedName(childStepOf(type, id)));
}

/** Also matches the other children that were invoked before a rollback, such as the one whose death caused it. */
export function rolledBackChildrenOf(records: readonly StepName[]): ChildTest {
  const names = records.flatMap(({ kind, name }) => (kind === StepKind.RUN ? name : []));
  const rollbackAt = names.findLastIndex((name) => name.startsWith(MARKER.rollback));
  const earlier = new Set(names.slice(0, rollbackAt + 1));
  const isUndone = undoneChildrenOf(records);
  return (child) => earlier.has(MARKER.invoked + child.id) || isUndone(child);
}

/** Whether a worker without undos would misread a task with this record. */
export function needsUndoSupport({ kind, name }: StepName): boolean {
  return (
    kind === StepKind.RUN && (name.startsWith(MARKER.rollback) || name.startsWith(MARKER.undone))
  );
}
