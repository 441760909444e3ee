// Converts sleeps and waits for events. Their records hold only their starts. A wait that had not finished by the last
// record stays open, and its worker decides it from the times of the events.
import { CallKind, FactType } from "../../../gen/mesh/v1/workflow.js";
import { END, type History, type Row, unnumbered } from "./history.js";
import { pythonDigest } from "./python-digest.js";
import type { PythonOrder } from "./python-order.js";
import { KIND } from "./records.js";

/** Calls that begin in one turn are committed within this time. */
const SAME_TURN_MS = 1_000;

interface Outcome {
  readonly row: Row;
  readonly type: FactType;
  readonly atMs: number;
  /** Recorded only if other calls were open. */
  readonly rank: number | undefined;
}

export function convertWaits(history: History, order: PythonOrder): void {
  const waits = history.calls.filter(({ kind }) => kind !== KIND.RUN);
  for (const row of waits.filter(({ kind }) => kind !== KIND.EVENT))
    history.add(row.position, row, {
      ...callOf(row),
      type: FactType.STARTED,
      delayMs: row.durationMs,
    });
  const outcomes = waits
    .flatMap((row) => outcomeOf(history, order, row) ?? [])
    .sort((a, b) => a.atMs - b.atMs);
  const lost = findLostWait(history, order, outcomes);
  const problem =
    lost && `the event "${lost.name}" may have passed from a wait that lost a race to a later one`;
  // A journal gives that later wait its own name. Which wait has received each event then follows only from the times.
  if (problem !== undefined && !history.isRollingBack) {
    if (!followsFromTimes(history, outcomes)) history.reject(problem);
    return;
  }
  // A rollback replays only recorded outcomes.
  if (problem !== undefined && waits.some(({ name }) => unnumbered(name)[1] > 1))
    history.reject(problem);
  for (const { row, type, atMs, rank } of outcomes) {
    const slot = type === FactType.COMPLETED ? (row.event?.name ?? "") : "";
    history.add(rank ?? END + 1, row.kind === KIND.EVENT ? row : { ...row, atMs }, {
      ...callOf(row),
      type,
      slot,
    });
  }
}

function callOf({ kind, name, event }: Row): {
  kind: CallKind;
  name: string;
  event?: string;
  isInserted?: boolean;
} {
  if (kind === KIND.SLEEP) return { kind: CallKind.SLEEP, name };
  // An event that came before its wait does not show how far the handler has come.
  const isInserted = kind === KIND.EVENT;
  return {
    kind: CallKind.EVENT,
    name,
    event: isInserted ? (event?.sentName ?? name) : unnumbered(name)[0],
    isInserted,
  };
}

function outcomeOf(history: History, order: PythonOrder, row: Row): Outcome | undefined {
  const { kind, name, position, event } = row;
  const marker = history.marker(`order:${position}`);
  const listed = order.rankOf(kind, name);
  const rank = marker?.position ?? (listed === END ? undefined : listed);
  if (kind === KIND.EVENT) {
    const isNeeded = rank !== undefined || (history.isRollingBack && history.wasStored(row));
    // The handler has received it just before the marker.
    const { atMs } = history.rows[Math.floor(rank ?? position)] ?? row;
    return isNeeded ? { row, type: FactType.COMPLETED, atMs, rank } : undefined;
  }
  const wakeAtMs = row.atMs + (row.durationMs ?? Infinity);
  // A worker has ended the wait by its own clock.
  const hasExpired =
    marker?.value === "true" ||
    (history.lastOf("expired") >= 0 &&
      history.marker(`expired:${pythonDigest(`${kind} ${name}`)}`) !== undefined);
  if (event !== undefined && event.atMs < wakeAtMs && !hasExpired)
    return history.wasStored(event)
      ? { row, type: FactType.COMPLETED, atMs: event.atMs, rank }
      : undefined;
  if (!hasExpired && rank === undefined && wakeAtMs > (history.last?.atMs ?? 0)) return undefined;
  const type = kind === KIND.SLEEP ? FactType.COMPLETED : FactType.TIMED_OUT;
  return { row, type, atMs: wakeAtMs, rank };
}

/** A wait that has received its event after another outcome. A plain TypeScript handler could not wait for it again. */
function findLostWait(
  history: History,
  order: PythonOrder,
  outcomes: readonly Outcome[],
): Row | undefined {
  if (!history.isWorkflow && history.lastOf("record") < 0) return undefined;
  const steps = history.calls.filter(({ kind }) => kind === KIND.RUN);
  // Python has not listed the outcome of a cancelled wait, nor that of a later one that ran alone.
  const cancelled = history.calls.find(
    ({ kind, name }) => kind === KIND.EVENT && order.rankOf(kind, name) === END,
  );
  let stepsBefore = 0;
  return (
    cancelled ??
    outcomes.find(({ row, type, atMs, rank }, at) => {
      while ((steps[stepsBefore]?.atMs ?? Infinity) < atMs) stepsBefore += 1;
      if (row.kind === KIND.SLEEP || type === FactType.TIMED_OUT) return false;
      if (order.overtaken.has(unnumbered(row.name)[0])) return true;
      const [wait, stepAt] = [outcomes[at - 1], steps[stepsBefore - 1]?.position ?? -1];
      // An event that came before its wait can only have lost to another such event.
      if (row.kind === KIND.EVENT) return rank !== undefined && (wait?.rank ?? -1) > stepAt;
      return (
        (wait?.atMs ?? 0) > row.atMs || (wait?.rank ?? -1) > row.position || stepAt > row.position
      );
    })?.row
  );
}

/** Whether a replay takes the recorded path if it receives the steps first, and then the waits by their times. */
function followsFromTimes(history: History, outcomes: readonly Outcome[]): boolean {
  const timed = outcomes.filter(({ row }) => row.kind !== KIND.EVENT);
  const ranks = timed.flatMap(({ rank }) => rank ?? []);
  const steps = history.calls.filter(
    ({ kind, durationMs = 0 }) => kind === KIND.RUN && durationMs > 0,
  );
  const hasBeatenStep = ({ row, atMs }: Outcome): boolean =>
    steps.some(
      (step) =>
        step.atMs > atMs &&
        step.atMs - (step.durationMs ?? 0) < Math.min(atMs, row.atMs + SAME_TURN_MS),
    );
  return (
    ranks.every((rank, at) => rank > (ranks[at - 1] ?? -1)) &&
    !timed.some((one) => one.rank !== undefined && hasBeatenStep(one)) &&
    !timed.some(
      ({ row, type }) =>
        type === FactType.TIMED_OUT &&
        (row.event !== undefined || unnumbered(row.name)[1] > 1) &&
        history.wasStored(row.event ?? row),
    )
  );
}
