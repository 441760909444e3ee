// Retries, cancels or deletes many tasks: counts them, asks for confirmation, then changes a thousand at a time
// and reports the progress.
import { signal } from "@preact/signals";
import type { ActionPage } from "../../contract/resources/responses.js";
import { askAgain } from "../state/responses.js";
import { call, reasonOf, type TaskFilter } from "../state/calls.js";
import { confirmed, type Question, tell, tellProblem } from "./confirm.js";
import { formatNumber } from "./figure.js";

export type ManyAction = "retry" | "cancel" | "delete" | "drop";

/** The target tasks: either by ID, or all that match a filter. */
export type Meant =
  | { readonly ids: ReadonlySet<string>; readonly filter?: undefined }
  | { readonly filter: TaskFilter; readonly ids?: undefined };

interface Words {
  /** The verb of the confirmation title, as in "Retry 12 tasks?". */
  readonly verb: string;
  readonly doing: string;
  /** The participle of the result notice, as in "12 tasks retried.". */
  readonly done: string;
  readonly consequence: string;
  /** Shown if the action applies to none of the tasks. */
  readonly can: string;
}

const WORDS: Readonly<Record<ManyAction, Words>> = {
  retry: {
    verb: "Retry",
    doing: "Retrying",
    done: "retried",
    consequence: "They restart from the first attempt with the same data.",
    can: "Only dead and cancelled tasks can be retried.",
  },
  cancel: {
    verb: "Cancel",
    doing: "Cancelling",
    done: "cancelled",
    consequence:
      "Waiting tasks will not start, and running tasks are aborted. A cancelled task can be retried.",
    can: "Only unfinished tasks can be cancelled.",
  },
  delete: {
    verb: "Delete",
    doing: "Deleting",
    done: "deleted",
    consequence:
      "They are permanently deleted with their data, results, steps and logs. This cannot be undone.",
    can: "Only finished tasks that no other task needs can be deleted.",
  },
  drop: {
    verb: "Drop",
    doing: "Dropping",
    done: "dropped",
    consequence: "They are permanently deleted with their data and errors. This cannot be undone.",
    can: "Only dead tasks can be dropped.",
  },
};

/** The gateway's limit per call. */
const IDS_PER_CALL = 1_000;

export interface Progress {
  /** The current phase, such as "Counting" or "Retrying". */
  readonly doing: string;
  readonly count: number;
  readonly stop: () => void;
}

/** The bulk action in progress, if any. Only one runs at a time. */
export const manyProgress = signal<Progress | undefined>(undefined);

/**
 * Runs the action and reports the outcome to the user. Resolves with the number of changed tasks, or 0 if the
 * user declines.
 */
export async function changeMany(
  action: ManyAction,
  meant: Meant,
  descendants?: true,
): Promise<number> {
  if (manyProgress.peek() !== undefined) return 0;
  const { doing, done, can } = WORDS[action];
  try {
    const counted = await walk("Counting", { action, dryRun: true }, meant);
    if (counted.isStopped) return 0;
    if (counted.count === 0) {
      tell(`There is nothing to ${action}. ${can}`);
      return 0;
    }
    if (!(await confirmed(questionFor(action, counted.count, meant, descendants)))) return 0;
    const { count, problem } = await walk(doing, { action, descendants }, meant);
    askAgain();
    const outcome = `${tasksText(count)} ${done}`;
    if (problem === undefined) tell(`${outcome}.`);
    else tellProblem(new Error(`${outcome}, then: ${problem}`));
    return count;
  } catch (error) {
    tellProblem(error);
    return 0;
  }
}

function questionFor(
  action: ManyAction,
  count: number,
  { ids }: Meant,
  descendants?: true,
): Question {
  const { verb, consequence, can } = WORDS[action];
  const others = (ids?.size ?? count) - count;
  const rest = others === 0 ? "" : ` ${can} The other ${formatNumber(others)} are not affected.`;
  return {
    title: `${verb} ${tasksText(count)}${descendants ? " and all descendants" : ""}?`,
    consequence: consequence + rest,
    action: `${verb} ${formatNumber(count)}`,
  };
}

interface Walked {
  readonly count: number;
  readonly isStopped: boolean;
  /** The error that interrupted the action after some tasks were changed. */
  readonly problem?: string;
}

/**
 * Pages through all target tasks.
 * @throws CallFailed if a call fails before any task has changed
 */
async function walk(
  doing: string,
  asked: {
    readonly action: ManyAction;
    readonly dryRun?: true;
    readonly descendants?: true | undefined;
  },
  meant: Meant,
): Promise<Walked> {
  let count = 0;
  let isStopped = false;
  const stop = (): void => void (isStopped = true);
  const goOn = (): boolean => !isStopped;
  try {
    for (const part of partsOf(meant)) {
      let cursor: string | null = null;
      do {
        manyProgress.value = { doing, count, stop };
        const body = { ...asked, ...part, ...(cursor === null ? {} : { cursor }) };
        const page: ActionPage = await call<ActionPage>("POST", "tasks/actions", body);
        count += page.count;
        cursor = page.nextCursor;
      } while (cursor !== null && goOn());
      if (!goOn()) break;
    }
    return { count, isStopped };
  } catch (error) {
    if (count === 0 || asked.dryRun === true) throw error;
    return { count, isStopped, problem: reasonOf(error) };
  } finally {
    manyProgress.value = undefined;
  }
}

function partsOf({ ids, filter }: Meant): readonly Readonly<Record<string, unknown>>[] {
  if (ids === undefined) return [{ filter }];
  const all = [...ids];
  const starts = Array.from({ length: Math.ceil(all.length / IDS_PER_CALL) }, (_, i) => i);
  return starts.map((i) => ({ ids: all.slice(i * IDS_PER_CALL, (i + 1) * IDS_PER_CALL) }));
}

function tasksText(count: number): string {
  return count === 1 ? "1 task" : `${formatNumber(count)} tasks`;
}
