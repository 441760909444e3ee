// Decides what a rollback does next: finish the started steps, undo the completed ones, or stop.
import {
  CallKind,
  type CallName,
  CallStatus,
  Reversal,
  type RollbackPlan,
  type Stop,
} from "../../gen/mesh/v1/workflow.js";
import { blocksRollback, type CallState, type Journal, stepNameOf } from "./journal.js";

export function planRollback(journal: Journal, taskId: string): RollbackPlan {
  const started = journal.calls.filter(mayHaveEffect);
  const unfinished = started.filter(mustFinish).map(nameOf);
  const finals = started.filter(
    ({ status, reversal, isKept }) =>
      isKept || (status === CallStatus.COMPLETED && reversal === Reversal.FINAL),
  );
  const effects = withoutKept(journal, started, finals);
  const undos = effects
    .filter((call) => call.status === CallStatus.COMPLETED && call.reversal === Reversal.UNDO)
    .sort((a, b) => b.order - a.order);
  const stop = unfinished.length > 0 ? undefined : obstacleOf(journal, effects, undos);
  return {
    unfinished,
    undos: undos.map(nameOf),
    stop: stop && stopAt(stop, taskId),
    isFinal: finals.length > 0,
  };
}

/** A final step keeps every effect, except those in the other items of the lists that enclose it. */
function withoutKept(
  journal: Journal,
  calls: readonly CallState[],
  finals: readonly CallState[],
): readonly CallState[] {
  if (finals.length === 0) return calls;
  const counts = new Map<string, number>();
  for (const prefix of finals.flatMap(prefixesOf))
    counts.set(prefix, (counts.get(prefix) ?? 0) + 1);
  const finalsIn = (prefix = ""): number => counts.get(prefix) ?? 0;
  return calls.filter((call) => {
    const prefixes = prefixesOf(call);
    let inOtherItems = 0;
    for (const [at, list] of prefixes.entries()) {
      const isList = journal.find(CallKind.EACH, list.slice(0, -1)) !== undefined;
      if (isList) inOtherItems += finalsIn(list) - finalsIn(prefixes[at + 1]);
    }
    return inOtherItems === finals.length;
  });
}

/** For the scope "rows/7/": "rows/" and "rows/7/". */
function prefixesOf({ first: { fact } }: CallState): string[] {
  return Array.from(fact.scope.matchAll(/\//g), ({ index }) => fact.scope.slice(0, index + 1));
}

/** The command with which an operator resolves a step. */
export function resolveCommand(taskId: string, step: string): string {
  return `taskmesh resolve ${taskId} ${shellWord(step)}`;
}

export function shellWord(text: string): string {
  return `'${text.replaceAll("'", String.raw`'\''`)}'`;
}

interface Obstacle {
  readonly call: CallState;
  readonly problem: string;
  readonly remedy: (resolve: string) => string;
}

function obstacleOf(
  journal: Journal,
  effects: readonly CallState[],
  undos: readonly CallState[],
): Obstacle | undefined {
  const oldestUndo = undos.reduce((min, { position }) => Math.min(min, position), Infinity);
  for (const call of effects.toReversed()) {
    const { reversal, status, position, isUncertain } = call;
    const isUndeclared = reversal === Reversal.UNSPECIFIED && position > oldestUndo;
    if (isUncertain && (isUndeclared || reversal === Reversal.UNDO || reversal === Reversal.FINAL))
      return {
        call,
        problem: "may have taken effect, but has no result",
        remedy: (resolve) =>
          `check it, and run ${resolve} with --done and its --value, or with --not-done`,
      };
    if (reversal === Reversal.FINAL && undos.length > 0)
      return {
        call,
        problem: "is final and has failed, so nothing before it was undone",
        remedy: (resolve) =>
          `${blocksRollback(call) ? "fix it and retry the task, or " : ""}roll back with ${resolve} --not-done`,
      };
    if (isUndeclared && status === CallStatus.COMPLETED)
      return {
        call,
        problem: "has completed and declares no undo, so the rollback cannot pass it",
        remedy: (resolve) =>
          `declare its undo, "none" or final, deploy and retry the task. Or run ${resolve} with --done to ` +
          "keep it and undo nothing, or with --not-done once you have reversed it",
      };
  }
  const call = undos
    .map(({ name }) => journal.find(CallKind.UNDO, name))
    .find((undo) => undo?.status === CallStatus.FAILED);
  return (
    call && {
      call,
      problem: "has failed",
      remedy: (resolve) =>
        `fix it and retry the task, or reverse the effect yourself and run ${resolve} --done`,
    }
  );
}

function stopAt({ call: { kind, name }, problem, remedy }: Obstacle, taskId: string): Stop {
  const step = stepNameOf({ kind, name });
  const reason = `step ${JSON.stringify(step)} ${problem}: ${remedy(resolveCommand(taskId, step))}`;
  return { kind, name, reason, isRecorded: false };
}

/** A nested step is part of the step that encloses it. */
function mayHaveEffect({ kind, first, status, isUndone, isUncertain }: CallState): boolean {
  return (
    (kind === CallKind.STEP || kind === CallKind.INVOKE) &&
    !first.fact.isNested &&
    (status !== CallStatus.UNSPECIFIED || isUncertain) &&
    !isUndone
  );
}

/** A step that matters to a rollback announces its tries. An invoked child must have stopped in any case. */
function mustFinish({ kind, status, start, reversal }: CallState): boolean {
  if (status !== CallStatus.OPEN) return false;
  return kind === CallKind.INVOKE || (start !== undefined && reversal !== Reversal.NONE);
}

function nameOf({ kind, name }: CallState): CallName {
  return { kind, name };
}
