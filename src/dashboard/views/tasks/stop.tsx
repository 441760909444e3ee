// The step at which a task has stopped, and the form that resolves it.
import { useEffect, useState } from "preact/hooks";
import type { TaskJson } from "../../../contract/resources/task.js";
import type { WhyJson } from "../../../contract/resources/why.js";
import {
  isUndo,
  readStoppedStep,
  resolutionEffect,
  type StoppedStep,
} from "../../../contract/retry-preview.js";
import { Copyable } from "../../components/copyable.js";
import { Fact, Facts, LinkFact } from "../../components/facts.js";
import type { Send } from "../../state/calls.js";
import { fieldText, parseJsonField } from "../form-fields.js";
import { retryPath, stepReader } from "./retry.js";
import { FormDialog, type TaskDialogProps } from "./task-dialogs.js";

/** Undefined unless the task has stopped at a step. That step may be on any page of the listing. */
export function useStoppedStep(task: TaskJson | undefined): StoppedStep | undefined {
  const [found, setFound] = useState<{ stop: string; step: StoppedStep | undefined }>();
  const stop = task?.stopped === true ? `${task.id} ${task.finishedAt}` : undefined;
  useEffect(() => {
    if (task === undefined || stop === undefined || stop === found?.stop) return;
    // After a failure, the next refresh of the task reads it again.
    readStoppedStep(stepReader(task)).then(
      (step) => setFound({ stop, step }),
      () => undefined,
    );
  }, [task]);
  return stop === found?.stop ? found?.step : undefined;
}

interface StopFactsProps {
  readonly step: StoppedStep | undefined;
  readonly why?: WhyJson | undefined;
}

export function StopFacts({ step, why }: StopFactsProps) {
  const [childId = null] = why?.reasons.find(({ code }) => code === "stopped")?.taskIds ?? [];
  return (
    <Facts>
      <LinkFact name="Stopped child" view="tasks" id={childId} />
      {step === undefined ? null : <Fact name="Stopped at">{step.name}</Fact>}
      {step?.idempotencyKey === undefined ? null : (
        <Fact name="Idempotency key">
          <Copyable text={step.idempotencyKey} />
        </Fact>
      )}
    </Facts>
  );
}

export function ResolveDialog({
  task: latest,
  step,
  onClose,
}: TaskDialogProps & { readonly step: StoppedStep }) {
  // The verdict applies to the stop that the user has seen.
  const [task] = useState(latest);
  const [done, setDone] = useState<boolean>();
  const resolve = async (fields: FormData, send: Send): Promise<string> => {
    const text = fieldText(fields, "value");
    const value = text === "" ? undefined : parseJsonField("result", text);
    await send("POST", retryPath(task), { resolution: { step: step.name, done, value } });
    return `Resolved ${step.name} as ${done === true ? "done" : "not done"}.`;
  };
  const verdict = (isDone: boolean, label: string) => (
    <label class="verdict">
      <input
        type="radio"
        name="done"
        value={String(isDone)}
        required
        autofocus={isDone}
        onChange={() => setDone(isDone)}
      />
      {label}
      <span class="aside">{resolutionEffect(task, step, isDone)}</span>
    </label>
  );
  return (
    <FormDialog
      title={`Did "${step.name}" take effect?`}
      action="Resolve"
      send={resolve}
      onClose={onClose}
    >
      <p>
        Check the system that the step calls. The task acts on your answer immediately. To try a
        failed step again with the same key, go back and retry instead.
      </p>
      {step.status === undefined ? <p>{task.error?.message}</p> : null}
      <StopFacts step={step} />
      {verdict(
        true,
        `Done: it took effect${isUndo(step.name) ? ", or I have done it myself" : ""}`,
      )}
      {verdict(
        false,
        `Not done: it had no effect${isUndo(step.name) ? "" : ", or I have reversed it"}`,
      )}
      <label>
        If done, its result as JSON (optional)
        <textarea name="value" rows={3} spellcheck={false} disabled={done !== true} />
      </label>
    </FormDialog>
  );
}
