// Converts open invocations and the waits for children.
import { childStepOf } from "../../../contract/marker-names.js";
import { TaskStatus } from "../../../gen/mesh/v1/task.js";
import { CallKind, FactType } from "../../../gen/mesh/v1/workflow.js";
import { END, type History, jsonOf, type Marker, numbered, split } from "./history.js";
import type { StepNames } from "./step-names.js";

/** A wait's outcome, as either SDK has stored it for a plain handler or a workflow. */
interface Checkpoint extends Counts {
  readonly counts?: Counts;
  readonly index?: number | null;
  readonly tree?: { readonly index?: number } | readonly [index: number] | null;
  readonly failed?: Record<string, string>;
  readonly failures?: Record<string, { readonly status: TaskStatus }>;
}

type Counts = Record<"total" | "completed" | "dead" | "cancelled", number>;

/** @param types of the children in `invoked:` markers. One that is missing was never submitted. */
export function convertOpenInvocations(
  history: History,
  names: StepNames,
  types: ReadonlyMap<string, string>,
): void {
  const rollbackAt = history.isRollingBack ? history.lastOf("rollback") : END;
  const cancellations = new Map(
    history.ofType("undone").map((marker) => [split(marker.subject)[1], marker]),
  );
  for (const marker of history.ofType("invoked")) {
    const [id, type] = [marker.subject, types.get(marker.subject)];
    if (type === undefined) continue;
    const step = childStepOf(type, id);
    const [call, cancelled] = [names.callOf(step), cancellations.get(`cancelled:${id}`)];
    const failure = history.ofType("failed").findLast(({ subject }) => split(subject)[1] === step);
    if (history.result(step) || cancellations.has(step)) continue;
    if (
      failure &&
      failure.position > Math.min(history.lastOf("rolled-back"), cancelled?.position ?? -1)
    )
      continue;
    // To start a reopened invocation would restart its child, before the undone steps have run again.
    if (cancelled === undefined)
      history.add(marker.position, marker, { ...call, type: FactType.STARTED });
    else if (cancelled.position < rollbackAt && rollbackAt < END)
      history.add(rollbackAt, marker, { ...call, type: FactType.STARTED });
    else {
      const value = JSON.stringify({ id, type, status: "cancelled", error: null });
      history.addOutcome(cancelled.position, cancelled, { ...call, type: FactType.FAILED }, value);
    }
  }
}

/** The subject of each marker starts with the number of its wait. An outcome's subject has only digits. */
export function convertChildWaits(history: History): void {
  const waits = new Map<number, Marker[]>();
  for (const marker of history.markers) {
    if (!["children", "counted", "counting", "waiting", "reopened"].includes(marker.type)) continue;
    const number = parseInt(marker.subject, 10);
    if (waits.get(number)?.push(marker) === undefined) waits.set(number, [marker]);
  }
  for (const [number, markers] of waits) {
    const call = { kind: CallKind.CHILDREN, name: numbered("children", number) };
    const isOutcome = ({ type, subject }: Marker): boolean =>
      /^(children|counted) [\d:]+$/.test(`${type} ${subject}`);
    const last = markers.findLast(
      (marker) => isOutcome(marker) || marker.name.includes("reopened"),
    );
    for (const first of markers.slice(0, 1))
      history.add(first.position, first, { ...call, type: FactType.STARTED });
    if (last === undefined || !isOutcome(last)) continue;
    const outcome = outcomeOf(jsonOf(last) as Checkpoint);
    const hasFailures = outcome.completed < outcome.total;
    // Failed children were counted again unless the handler had acted on them. In a plain handler, they always were.
    const action = history.rows.find(
      (row) => row.position > last.position && row.fence !== 0 && isAction(row.name),
    );
    if (
      hasFailures &&
      (action === undefined || (!history.isWorkflow && action.fence !== last.fence))
    ) {
      if (waits.has(number + 1))
        history.reject("its failed children were counted again between two waits for children");
      continue;
    }
    if (hasFailures && history.lastOf("rerun") > last.position)
      history.reject(
        "a retry has repeated failed children, whose failure later calls had followed",
      );
    history.add(
      last.position,
      last,
      { ...call, type: FactType.COMPLETED, hasFailures },
      JSON.stringify(outcome),
    );
    if (hasFailures) history.add(last.position, last, { ...call, type: FactType.SEEN });
  }
}

function isAction(name: string): boolean {
  return (
    !name.startsWith("taskmesh:") || /^taskmesh:(submitted|undoable|children|counted):/.test(name)
  );
}

/** The value of a ReadyOutcome. */
function outcomeOf(
  stored: Checkpoint,
): Counts & { index: number | undefined; failed: Record<string, string> } {
  const { total, completed, dead, cancelled } = stored.counts ?? stored;
  const [index = stored.index ?? undefined] = Object.values<number | undefined>(stored.tree ?? {});
  const failed = { ...stored.failed };
  for (const [id, { status }] of Object.entries(stored.failures ?? {}))
    failed[id] = status === TaskStatus.DEAD ? "dead" : "cancelled";
  return { total, completed, dead, cancelled, index, failed };
}
