// Retries, cancels or deletes many tasks: previews them, asks for confirmation, and changes only those.
import { signal } from "@preact/signals";
import {
  applyPreview,
  type BulkCalls,
  type Preview,
  readPreview,
  relativesOf,
  summaryLines,
} from "../../contract/bulk-preview.js";
import { rollingBackSuffix } from "../../contract/presentation.js";
import type { ActionPage } from "../../contract/resources/responses.js";
import { call, isOutage, reasonOf, type Send, type TaskFilter } from "../state/calls.js";
import type { Action } from "./action.js";
import { Button } from "./button.js";
import { clearNotice, type Confirmation } from "./confirm.js";
import { formatNumber } from "./figure.js";

export type BulkAction = "retry" | "cancel" | "delete" | "drop";

export interface BulkTarget {
  /** A task that no longer matches is skipped. */
  readonly filter?: TaskFilter;
  /** Default: all tasks that match. */
  readonly ids?: readonly string[] | undefined;
  readonly except?: ReadonlySet<string> | undefined;
  readonly descendants?: true | undefined;
}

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
    consequence: "Waiting tasks will not start. A cancelled task can be retried.",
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

const RESUMED_NOTE = "This omits the tasks that have finished since the retry that got no response";
const CHANGED_NOTE = "The effects have changed while this dialog was open";

/** The bulk action in progress, if any. Only one runs at a time. */
const bulkProgress = signal<{ readonly text: string; readonly stop: () => void } | undefined>(
  undefined,
);

/** The shell mounts it, because the action continues if the user leaves the view. */
export function BulkProgress() {
  return bulkProgress.value === undefined ? null : (
    <div class="notice" role="group" aria-label="In progress">
      {bulkProgress.value.text} <Button onClick={bulkProgress.value.stop}>Stop</Button>
    </div>
  );
}

/** The time of a retry whose outcome is unknown. The next one must not select the tasks that it has run again. */
let unresolvedRetryAtMs: number | undefined;

/** @param onDone called once the action has run to its end */
export function bulkAction(action: BulkAction, target: BulkTarget, onDone?: () => void): Action {
  const { progressLabel, pastParticiple, eligibility } = ACTION_TEXTS[action];
  return async ({ confirm, send }) => {
    if (bulkProgress.peek() !== undefined) throw new Error("Another bulk action is in progress.");
    clearNotice();
    const count = (read: (calls: BulkCalls) => Promise<Preview>): Promise<Preview> =>
      new Phase("Counting", action, target, send).run(read);
    const asOfMs = action === "retry" ? unresolvedRetryAtMs : undefined;
    const preview = await count((calls) => previewOf(calls, target, asOfMs));
    const notes = asOfMs === undefined ? [] : [RESUMED_NOTE];
    if (preview.ids.length === 0) {
      if (asOfMs !== undefined) unresolvedRetryAtMs = undefined;
      return sentences(
        [`There is nothing to ${action}`, ...notes, ...summaryLines(preview)],
        eligibility,
      );
    }
    await confirm(confirmationOf(action, target, preview, notes));
    // The tasks of a cancellation are unfinished, so they can have started or gained relatives meanwhile.
    const latest =
      action === "cancel" ? await count((calls) => readPreview(calls, preview.ids)) : preview;
    if (doesMore(latest, preview))
      await confirm(confirmationOf(action, target, latest, [CHANGED_NOTE]));
    const changing = new Phase(progressLabel, action, target, send);
    const outcome = (): string =>
      `${tasksText(changing.changed)} ${pastParticiple}${rollingBackSuffix(changing.rollingBack)}`;
    if (action === "retry") unresolvedRetryAtMs = undefined;
    const { skipped } = await changing
      .run((calls) => applyPreview(calls, preview))
      .catch((error: unknown) => {
        if (action === "retry" && isOutage(error)) unresolvedRetryAtMs = preview.asOfMs;
        throw changing.changed === 0 ? error : new Error(`${outcome()}, then: ${reasonOf(error)}`);
      });
    onDone?.();
    return sentences([outcome(), ...summaryLines({ effects: relativesOf(latest), skipped })]);
  };
}

function confirmationOf(
  action: BulkAction,
  { descendants }: BulkTarget,
  preview: Preview,
  notes: readonly string[],
): Confirmation {
  const { verb, consequence } = ACTION_TEXTS[action];
  const { length } = preview.ids;
  const upTo = Object.values(preview.effects).includes("held") ? "up to " : "";
  return {
    title: `${verb} ${upTo}${tasksText(length)}${descendants ? " and all descendants" : ""}?`,
    consequence: [...notes, consequence].join(". "),
    items: summaryLines(preview),
    action: `${verb} ${upTo}${formatNumber(length)}`,
  };
}

/** Whether there is a new kind of effect, or a new dependent. "All descendants" includes the new ones. */
function doesMore(latest: Preview, confirmed: Preview): boolean {
  const kinds = new Set([...Object.values(confirmed.effects), "descendant"]);
  return Object.entries(latest.effects).some(([id, effect]) =>
    effect === "dependent" ? !(id in confirmed.effects) : !kinds.has(effect),
  );
}

async function previewOf(
  calls: BulkCalls,
  { filter, ids, except }: BulkTarget,
  asOfMs: number | undefined,
): Promise<Preview> {
  const preview = await readPreview(calls, ids ?? filter?.id?.split(/\s*,\s*/), asOfMs);
  if (except === undefined || except.size === 0) return preview;
  const selected = [...preview.ids, ...Object.keys(preview.skipped)];
  return readPreview(
    calls,
    selected.filter((id) => !except.has(id)),
    asOfMs,
  );
}

/** The calls of a preview or a change. They show the progress, and fail once the user has stopped them. */
class Phase {
  changed = 0;
  rollingBack = 0;
  #previewed = 0;
  #isStopped = false;
  readonly #label: string;
  readonly #body: object;
  readonly #send: Send;

  constructor(label: string, action: BulkAction, { filter, descendants }: BulkTarget, send: Send) {
    this.#label = label;
    // The operator confirms the number of tasks, whatever the filter is.
    this.#body = { action, filter: { ...filter, id: undefined }, all: true, descendants };
    this.#send = send;
  }

  run<T>(work: (calls: BulkCalls) => Promise<T>): Promise<T> {
    return work({
      preview: async (request) => {
        const page = await call<ActionPage & Preview>(
          "POST",
          "tasks/actions/preview",
          this.#next(request),
        );
        this.#previewed += page.ids.length;
        return page;
      },
      change: async (request) => {
        const page = await this.#send<ActionPage & Pick<Preview, "ids">>(
          "POST",
          "tasks/actions",
          this.#next(request),
        );
        this.changed += page.count;
        this.rollingBack += page.rollingBack ?? 0;
        return page;
      },
    }).finally(() => (bulkProgress.value = undefined));
  }

  #next(request: object): object {
    if (this.#isStopped) throw new Error("Stopped.");
    const text = `${this.#label}: ${formatNumber(this.changed || this.#previewed)} so far`;
    bulkProgress.value = { text, stop: () => (this.#isStopped = true) };
    return { ...this.#body, ...request };
  }
}

function sentences(parts: readonly string[], ending = ""): string {
  return `${parts.join(". ")}. ${ending}`.trim();
}

function tasksText(count: number): string {
  return count === 1 ? "1 task" : `${formatNumber(count)} tasks`;
}
