// Converts the step records of formats 3 to 8, from either SDK, to the entries of a journal. The result is the state
// that the task's next run would have found. Anything that would take a guess is a problem instead.
import type { Entry } from "../../../contract/workflow/journal.js";
import { convertChildWaits, convertOpenInvocations } from "./children.js";
import { History } from "./history.js";
import { OldChildren } from "./old-children.js";
import { checkPaths, convertPatches, OBSTACLES } from "./paths.js";
import { PythonOrder } from "./python-order.js";
import { convertTimers } from "./python-timers.js";
import { KIND, type OldRecord } from "./records.js";
import { convertRollbacks } from "./rollbacks.js";
import { childIdOf, StepNames } from "./step-names.js";
import { Tries } from "./tries.js";
import { convertWaits } from "./waits.js";

const CONVERTED_MARKERS = `workflow nested failed final handled ended rethrown caught unclear amended backoff unstored
  undoable undone late interrupted reported rollback rolled-back continued rerun retried order expired record timer timers
  detour patched submitted invoked children counted counting waiting reopened`;
/** These cannot change an outcome. They have served an operator, a check, a timeout or another way to match children. */
const IGNORED_MARKERS = `unused stale trace added skipped skipping stalled hung grace revisit due overdue revived renamed
  removed-child start`;
const KNOWN_MARKERS = new Set(`${CONVERTED_MARKERS} ${IGNORED_MARKERS}`.split(/\s+/));

export interface Conversion {
  /** In the order of the journal. They precede all of the task's facts. */
  readonly entries: readonly Entry[];
  /** The journal's initial salt. */
  readonly salt: string;
  /** Why the task must not continue, and the remedy. The entries still serve to list its steps. */
  readonly problem?: string;
  /** The problem without its remedy. */
  readonly reason?: string;
  readonly children: Pick<OldChildren, "replaced" | "isClaimable" | "isRequired">;
}

export interface TaskState {
  /** By ID, the types of those `invokedChildIds` that exist. */
  readonly childTypes?: ReadonlyMap<string, string>;
  /** The task has finished and has no facts. A plain retry leaves no marker, so the conversion otherwise assumes one. */
  readonly awaitsRetry?: boolean;
}

/** @param records all records of the task except its facts, in their stored order */
export function convertSteps(
  records: readonly OldRecord[],
  taskId: string,
  { childTypes = new Map(), awaitsRetry = false }: TaskState = {},
): Conversion {
  const history = new History(records, awaitsRetry);
  const children = new OldChildren(history, taskId);
  try {
    const order = new PythonOrder(history);
    const names = new StepNames(history, order);
    checkPaths(history, order, names);
    new Tries(history, order, names).convert();
    convertTimers(history, order);
    convertWaits(history, order);
    convertPatches(history);
    convertRollbacks(history, names);
    convertOpenInvocations(history, names, childTypes);
    convertChildWaits(history);
    children.read();
    checkMarkers(history);
  } catch (error) {
    if (!(error instanceof SyntaxError || error instanceof TypeError)) throw error;
    history.reject("the value of one of its markers cannot be read");
  }
  const { problem: reason } = history;
  return {
    entries: history.entries(),
    salt: history.ofType("retried").at(-1)?.name ?? "",
    ...(reason !== undefined && { reason, problem: problemOf(history, taskId, reason) }),
    children,
  };
}

/** The children whose invocations may be open. Their markers lack the type, which is part of the call's name. */
export function invokedChildIds(records: readonly Pick<OldRecord, "kind" | "name">[]): string[] {
  const names = records.filter(({ kind }) => kind === KIND.RUN).map(({ name }) => name);
  const completed = new Set(names.map(childIdOf));
  return names
    .flatMap((name) => /^taskmesh:invoked:(.+)/.exec(name)?.[1] ?? [])
    .filter((id) => !completed.has(id));
}

function checkMarkers(history: History): void {
  for (const marker of history.markers) {
    const { kind, type, name } = marker;
    if (kind === KIND.EVENT || KNOWN_MARKERS.has(type) || !history.isCurrent(marker)) continue;
    const reason = Object.hasOwn(OBSTACLES, type)
      ? OBSTACLES[type]?.(marker)
      : `it has the unknown marker "${name}"`;
    if (reason) history.reject(reason);
  }
}

function problemOf(history: History, taskId: string, reason: string): string {
  const undos = history.lastOf("undoable") < 0 ? "" : ", which runs no undos";
  return (
    `an earlier release has recorded this task, and it cannot be converted: ${reason}. ` +
    `Repeat it with taskmesh retry ${taskId} --from-step STEP ` +
    `from its first step${undos}. To abandon it, drop it`
  );
}
