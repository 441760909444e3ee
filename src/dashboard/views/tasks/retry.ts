// Retries one task. If that repeats steps which have taken effect, or retries other tasks, it lists them and asks first.
import { type Preview, relativesOf, summaryLines } from "../../../contract/bulk-preview.js";
import type { StepPageJson } from "../../../contract/resources/step.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { DISCARD_WARNING, previewRetry } from "../../../contract/retry-preview.js";
import type { Action } from "../../components/action.js";
import type { Confirmation } from "../../components/confirm.js";
import { call } from "../../state/calls.js";

/** @param query that of `POST /tasks/{id}/retry` */
export function retryAction(
  task: TaskJson,
  query: Readonly<Record<string, string>>,
  result = "Task retried.",
): Action {
  const { fromStep, dependents } = query;
  return async ({ confirm, send }) => {
    const relatives = dependents === undefined ? [] : await relativeLines(task);
    if (relatives.length > 0) {
      await confirm({
        title: "Retry this task with its dependents?",
        consequence: "The tasks that were cancelled with it run too.",
        items: relatives,
        action: "Retry all",
      });
    }
    if (fromStep !== undefined || task.rollback?.state === "finished")
      await confirm(await repetitionOf(task, fromStep));
    await send("POST", retryPath(task, query), undefined, JSON.stringify([task.id, query]));
    return [result, ...relatives.map((line) => `${line}.`)].join(" ");
  };
}

/** The mesh rejects the request if the task has run again since the user saw it. */
export function retryPath(
  { id, finishedAt }: TaskJson,
  query: Readonly<Record<string, string>> = {},
): string {
  const asOfMs = String(Date.parse(finishedAt ?? ""));
  return `tasks/${id}/retry?${new URLSearchParams({ ...query, asOfMs }).toString()}`;
}

export function stepReader({ id }: TaskJson): (query: string) => Promise<StepPageJson> {
  return (query) => call("GET", `tasks/${id}/steps${query}`);
}

async function relativeLines({ id }: TaskJson): Promise<string[]> {
  const selection = { action: "retry", ids: [id], dependents: true };
  const preview = await call<Preview>("POST", "tasks/actions/preview", selection);
  return summaryLines({ effects: relativesOf(preview), skipped: {} });
}

async function repetitionOf(task: TaskJson, fromStep: string | undefined): Promise<Confirmation> {
  const {
    discarded,
    repeated,
    warning = "",
  } = await previewRetry(task, fromStep, stepReader(task));
  const intro =
    repeated.length > 0
      ? "These steps run again, followed by any that have not completed:"
      : "The steps that have not completed run again.";
  return {
    title: fromStep === undefined ? "Retry after the rollback?" : `Retry from "${fromStep}"?`,
    consequence: `${warning} ${discarded.length > 0 ? DISCARD_WARNING : ""} Children and received events are kept. ${intro}`,
    items: repeated,
    action: fromStep === undefined ? "Retry task" : "Discard and retry",
  };
}
