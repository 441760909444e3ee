// The form that submits a task. It offers the types that live workers handle, and prefills the data from the
// latest task of that type.
import { useSignal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { submissionWarnings } from "../../../contract/option-text.js";
import type { TaskPage } from "../../../contract/resources/responses.js";
import type { SubmittedTaskJson } from "../../../contract/resources/schemas.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import type { Snapshot } from "../../state/history.js";
import { showError } from "../../components/confirm.js";
import { Empty } from "../../components/empty.js";
import { call, reasonOf } from "../../state/calls.js";
import { currentRoute, goTo, hrefOf, setParams } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { formatSentence } from "./task-history.js";
import { EXAMPLES, OPTIONS, submissionOf } from "./submission.js";
import { useTypes } from "./types.js";

export function SubmitForm({ snapshot }: { readonly snapshot: Snapshot }) {
  const types = useTypes();
  const { params } = currentRoute();
  const type =
    params["type"] ?? Object.keys(EXAMPLES).find((one) => types.includes(one)) ?? types[0] ?? "";
  if (!canDo(snapshot, "submit")) {
    return (
      <section class="view">
        <h1>Submit a task</h1>
        <Empty>
          {snapshot.isPast
            ? "You are viewing the past. Go back to now to submit a task."
            : snapshot.frame.readOnly
              ? "This dashboard is read-only."
              : "Your token does not let you submit."}
        </Empty>
      </section>
    );
  }
  return (
    <section class="view">
      <h1>Submit a task</h1>
      {types.length === 0 && type === "" ? (
        <Empty>No worker has registered a task type yet.</Empty>
      ) : (
        <Form type={type} types={types} copyFromId={params["like"] ?? null} />
      )}
    </section>
  );
}

interface FormProps {
  readonly type: string;
  readonly types: readonly string[];
  /** The ID of a task whose data prefills the form. */
  readonly copyFromId: string | null;
}

function Form({ type, types, copyFromId }: FormProps) {
  const problem = useSignal<string | null>(null);
  const isSending = useSignal(false);
  const data = useExample(type, copyFromId);
  const submit = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    if (isSending.peek()) return;
    isSending.value = true;
    problem.value = null;
    try {
      const fields = new FormData(event.currentTarget as HTMLFormElement);
      const task = await call<SubmittedTaskJson>("POST", "tasks", submissionOf(fields));
      const warnings = submissionWarnings(task).map((message) => formatSentence({ message }));
      if (warnings.length > 0) showError(warnings.join(" "));
      goTo("tasks", task.id);
    } catch (error) {
      problem.value = reasonOf(error);
    }
    isSending.value = false;
  };
  return (
    <form class="submit" onSubmit={(event) => void submit(event)}>
      <label>
        Type
        <select
          name="type"
          value={type}
          onChange={({ currentTarget }) => setParams({ type: currentTarget.value, like: null })}
        >
          {(types.includes(type) ? types : [type, ...types]).map((one) => (
            <option key={one}>{one}</option>
          ))}
        </select>
      </label>
      <label>
        Data, as JSON
        <textarea ref={data} name="data" rows={8} spellcheck={false} />
      </label>
      <details>
        <summary>Queue, priority, time, keys and retention</summary>
        <div class="options">
          {OPTIONS.map((option) => (
            <OptionField key={option.name} option={option} />
          ))}
        </div>
      </details>
      {problem.value === null ? null : <p role="alert">{problem.value}</p>}
      <div class="submit-line">
        <button type="submit" disabled={isSending.value}>
          Submit
        </button>
        <a href={hrefOf("tasks")}>Back to the list</a>
      </div>
    </form>
  );
}

function OptionField({ option }: { readonly option: (typeof OPTIONS)[number] }) {
  const { name, title, hint } = option;
  return (
    <label>
      {title}
      {"choices" in option ? (
        <select name={name}>
          <option value="">{hint}</option>
          {option.choices.map((choice) => (
            <option key={choice}>{choice}</option>
          ))}
        </select>
      ) : (
        <input name={name} placeholder={hint} autocomplete="off" />
      )}
    </label>
  );
}

/** Prefills the field with the type's latest data, unless the user has edited it. */
function useExample(type: string, copyFromId: string | null) {
  const field = useRef<HTMLTextAreaElement>(null);
  const example = useRef("");
  useEffect(() => {
    const abortController = new AbortController();
    const show = (data: unknown): void => {
      const textarea = field.current;
      if (textarea === null || textarea.value !== example.current) return;
      example.current = JSON.stringify(data, null, 2);
      textarea.value = example.current;
    };
    fetchExample(type, copyFromId, abortController.signal).then(show, () => undefined);
    return () => abortController.abort();
  }, [type, copyFromId]);
  return field;
}

async function fetchExample(
  type: string,
  copyFromId: string | null,
  signal: AbortSignal,
): Promise<unknown> {
  const task =
    copyFromId === null ? await fetchLatestTask(type, signal) : await fetchTask(copyFromId, signal);
  return task === undefined || task.payloadHidden === true ? (EXAMPLES[type] ?? null) : task.data;
}

function fetchTask(id: string, signal: AbortSignal): Promise<TaskJson> {
  return call<TaskJson>("GET", `tasks/${encodeURIComponent(id)}`, undefined, signal);
}

async function fetchLatestTask(type: string, signal: AbortSignal): Promise<TaskJson | undefined> {
  const path = `tasks?${new URLSearchParams({ type, limit: "1" }).toString()}`;
  const { tasks } = await call<TaskPage>("GET", path, undefined, signal);
  return tasks[0];
}
