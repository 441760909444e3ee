// Retries, cancels or deletes many tasks: counts them, asks for confirmation, then changes a thousand at a time
// and reports the progress.
import { signal } from "@preact/signals";
import type { ActionPage } from "../../contract/resources/responses.js";
import { refetchAll } from "../state/responses.js";
import { call, reasonOf, type TaskFilter } from "../state/calls.js";
import { requestConfirmation, type Confirmation, showNotice, showError } from "./confirm.js";
import { formatNumber } from "./figure.js";
import { rollingBackSuffix } from "../../contract/presentation.js";

export type BulkAction = "retry" | "cancel" | "delete" | "drop";

/** The target tasks: either by ID, or all that match a filter. */
export type BulkTarget =
  | { readonly ids: ReadonlySet<string>; readonly filter?: undefined }
  | { readonly filter: TaskFilter; readonly ids?: undefined };

interface ActionTexts {
  /** The verb of the confirmation title, as in "Retry 12 tasks?". */
  readonly verb: string;
  readonly progressLabel: string;
  /** The participle of the result notice, as in "12 tasks retried.". */
  readonly pastParticiple: string;
  readonly consequence: string;
  /** Shown if the action applies to none of the tasks. */
  readonly eligibility: string;
}

const ACTION_TEXTS: Readonly<Record<BulkAction, ActionTexts>> = {
  retry: {
    verb: "Retry",
    progressLabel: "Retrying",
    pastParticiple: "retried",
    consequence: "They restart from the first attempt with the same data.",
    eligibility: "Only dead and cancelled tasks can be retried.",
  },
  cancel: {
    verb: "Cancel",
    progressLabel: "Cancelling",
    pastParticiple: "cancelled",
    consequence:
      "Waiting tasks will not start, and running tasks are aborted. Workflows run their undos first. A cancelled task can be retried.",
    eligibility: "Only unfinished tasks can be cancelled.",
  },
  delete: {
    verb: "Delete",
    progressLabel: "Deleting",
    pastParticiple: "deleted",
    consequence:
      "They are permanently deleted with their data, results, steps and logs. This cannot be undone.",
    eligibility: "Only finished tasks that no other task needs can be deleted.",
  },
  drop: {
    verb: "Drop",
    progressLabel: "Dropping",
    pastParticiple: "dropped",
    consequence: "They are permanently deleted with their data and errors. This cannot be undone.",
    eligibility: "Only dead tasks can be dropped.",
  },
};

/** The gateway's limit per call. */
const IDS_PER_CALL = 1_000;

export interface Progress {
  /** The current phase, such as "Counting" or "Retrying". */
  readonly progressLabel: string;
  readonly count: number;
  readonly stop: () => void;
}

/** The bulk action in progress, if any. Only one runs at a time. */
export const bulkProgress = signal<Progress | undefined>(undefined);

/**
 * Runs the action and reports the outcome to the user. Resolves with the number of changed tasks, or 0 if the
 * user declines.
 */
export async function runBulkAction(
  action: BulkAction,
  target: BulkTarget,
  descendants?: true,
): Promise<number> {
  if (bulkProgress.peek() !== undefined) return 0;
  const { progressLabel, pastParticiple, eligibility } = ACTION_TEXTS[action];
  try {
    const counted = await forEachPage("Counting", { action, dryRun: true }, target);
    if (counted.isStopped) return 0;
    if (counted.count === 0) {
      showNotice(`There is nothing to ${action}. ${eligibility}`);
      return 0;
    }
    if (!(await requestConfirmation(confirmationFor(action, counted.count, target, descendants))))
      return 0;
    const { count, rollingBack, problem } = await forEachPage(
      progressLabel,
      { action, descendants },
      target,
    );
    refetchAll();
    const outcome = `${tasksText(count)} ${pastParticiple}${rollingBackSuffix(rollingBack)}`;
    if (problem === undefined) showNotice(`${outcome}.`);
    else showError(new Error(`${outcome}, then: ${problem}`));
    return count;
  } catch (error) {
    showError(error);
    return 0;
  }
}

function confirmationFor(
  action: BulkAction,
  count: number,
  { ids }: BulkTarget,
  descendants?: true,
): Confirmation {
  const { verb, consequence, eligibility } = ACTION_TEXTS[action];
  const unaffected = (ids?.size ?? count) - count;
  const unaffectedText =
    unaffected === 0
      ? ""
      : ` ${eligibility} The other ${formatNumber(unaffected)} are not affected.`;
  return {
    title: `${verb} ${tasksText(count)}${descendants ? " and all descendants" : ""}?`,
    consequence: consequence + unaffectedText,
    action: `${verb} ${formatNumber(count)}`,
  };
}

interface BulkResult {
  readonly count: number;
  readonly rollingBack: number;
  readonly isStopped: boolean;
  /** The error that interrupted the action after some tasks were changed. */
  readonly problem?: string;
}

/**
 * Pages through all target tasks.
 * @throws CallFailed if a call fails before any task has changed
 */
async function forEachPage(
  progressLabel: string,
  request: {
    readonly action: BulkAction;
    readonly dryRun?: true;
    readonly descendants?: true | undefined;
  },
  target: BulkTarget,
): Promise<BulkResult> {
  let count = 0;
  let rollingBack = 0;
  let isStopped = false;
  const stop = (): void => void (isStopped = true);
  const shouldContinue = (): boolean => !isStopped;
  try {
    for (const selector of selectorsOf(target)) {
      let cursor: string | null = null;
      do {
        bulkProgress.value = { progressLabel, count, stop };
        const body = { ...request, ...selector, ...(cursor === null ? {} : { cursor }) };
        const page: ActionPage = await call<ActionPage>("POST", "tasks/actions", body);
        count += page.count;
        rollingBack += page.rollingBack ?? 0;
        cursor = page.nextCursor;
      } while (cursor !== null && shouldContinue());
      if (!shouldContinue()) break;
    }
    return { count, rollingBack, isStopped };
  } catch (error) {
    if (count === 0 || request.dryRun === true) throw error;
    return { count, rollingBack, isStopped, problem: reasonOf(error) };
  } finally {
    bulkProgress.value = undefined;
  }
}

function selectorsOf({ ids, filter }: BulkTarget): readonly Readonly<Record<string, unknown>>[] {
  if (ids === undefined) return [{ filter }];
  const all = [...ids];
  const batchIndexes = Array.from({ length: Math.ceil(all.length / IDS_PER_CALL) }, (_, i) => i);
  return batchIndexes.map((i) => ({ ids: all.slice(i * IDS_PER_CALL, (i + 1) * IDS_PER_CALL) }));
}

function tasksText(count: number): string {
  return count === 1 ? "1 task" : `${formatNumber(count)} tasks`;
}
