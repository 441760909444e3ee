// The forms that edit a waiting task and send it an event.
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { TaskJson } from "../../../contract/resources/task.js";
import { useSubmit } from "../../components/action.js";
import { formatClock } from "../../components/age.js";
import { call, type Send } from "../../state/calls.js";
import { conflictError, parseDurationField, fieldText, parseJsonField } from "../form-fields.js";
import { dataOf } from "./submission.js";
import { Button } from "../../components/button.js";

export interface TaskDialogProps {
  readonly task: TaskJson;
  readonly onClose: () => void;
}

export function EditDialog({ task: latest, onClose }: TaskDialogProps) {
  const [task] = useState(latest);
  const [data] = useState(() => JSON.stringify(dataOf(task), null, 2));
  const seen = useRef(task);
  // Only changed fields are sent: a debounced submission may have replaced the data meanwhile.
  const save = async (fields: FormData, send: Send): Promise<string> => {
    const [text, priority, delay, runAt] = ["data", "priority", "delay", "runAt"].map((name) =>
      fieldText(fields, name),
    );
    const changes = {
      ...(text !== data && { [task.job ? "jobData" : "data"]: parseJsonField("data", text ?? "") }),
      ...(Number(priority) !== task.priority && { priority: Number(priority) }),
      ...(delay ? { delayMs: parseDurationField("Start in", delay) } : {}),
      ...(runAt ? { runAt: new Date(runAt).toISOString() } : {}),
    };
    if (delay && runAt) throw new Error("Fill in only one of the two start times.");
    if (Object.keys(changes).length === 0) return "Nothing was changed.";
    const current = await call<TaskJson>("GET", `tasks/${task.id}`);
    const conflicts = conflictsOf(changes, seen.current, current);
    seen.current = current;
    if (conflicts.length > 0) throw conflictError("task", conflicts);
    // The mesh rejects the edit if the task has changed since this comparison.
    await send("PATCH", `tasks/${task.id}?ifRevision=${current.revision ?? 0}`, changes);
    return "Task saved.";
  };
  return (
    <FormDialog title="Edit this task" action="Save" send={save} onClose={onClose}>
      <label>
        Data, as JSON
        <textarea name="data" rows={8} spellcheck={false} defaultValue={data} />
      </label>
      <label>
        Priority (9 runs first)
        <input
          type="number"
          name="priority"
          min={0}
          max={9}
          required
          defaultValue={String(task.priority)}
        />
      </label>
      {task.suspension === undefined ? (
        <div class="options">
          <label>
            Start in
            <input name="delay" placeholder="unchanged; 0 for now, 10s, 1h" autocomplete="off" />
          </label>
          <label>
            Or start at
            <input type="datetime-local" name="runAt" />
          </label>
        </div>
      ) : null}
    </FormDialog>
  );
}

/** Describes the values that the edit would overwrite although the user has not seen them. */
function conflictsOf(changes: object, seen: TaskJson, current: TaskJson): string[] {
  const data = (task: TaskJson): string => `its data is ${JSON.stringify(dataOf(task))}`;
  const start = ({ runAt }: TaskJson): string => `it starts at ${formatClock(Date.parse(runAt))}`;
  const priority = (task: TaskJson): string => `its priority is ${task.priority}`;
  // A debounced submission or a failed attempt moves the start time too, but is nobody's edit.
  const hasMoved = current.debounce !== undefined || current.fence !== seen.fence;
  const times = hasMoved ? {} : { delayMs: start, runAt: start };
  return Object.entries({ data, jobData: data, priority, ...times })
    .filter(([field, describe]) => field in changes && describe(seen) !== describe(current))
    .map(([, describe]) => describe(current));
}

export function EventDialog({ task, onClose }: TaskDialogProps) {
  const [events] = useState(task.suspension?.events ?? []);
  const sendEvent = async (fields: FormData, send: Send): Promise<string> => {
    const name = events[Number(fieldText(fields, "event"))] ?? "";
    const path = `tasks/${task.id}/events/${encodeURIComponent(name)}`;
    const text = fieldText(fields, "value");
    if (text === "") throw new Error("Enter the value as JSON. To send no value, enter null.");
    const value = parseJsonField("value", text);
    const { created } = await send<{ readonly created: boolean }>("POST", path, value);
    return created ? `Sent ${name}.` : `The task already has this ${name} event.`;
  };
  return (
    <FormDialog title="Send an event" action="Send" send={sendEvent} onClose={onClose}>
      <label>
        Event
        <select name="event">
          {events.map((name, at) => (
            <option key={name} value={at}>
              {name}
            </option>
          ))}
        </select>
      </label>
      <label>
        Value, as JSON
        <textarea name="value" rows={5} spellcheck={false} />
      </label>
    </FormDialog>
  );
}

interface FormDialogProps {
  readonly title: string;
  /** The label of the submit button. */
  readonly action: string;
  /** Resolves with a notice. If it rejects, the dialog stays open and shows the error. */
  readonly send: (fields: FormData, send: Send) => Promise<string>;
  readonly onClose: () => void;
  readonly children: ComponentChildren;
}

export function FormDialog({ title, action, send, onClose, children }: FormDialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  const { onSubmit, problem } = useSubmit(async (...request) => {
    const result = await send(...request);
    dialog.current?.close();
    return result;
  });
  return (
    <dialog ref={dialog} aria-labelledby="form-title" onClose={onClose}>
      <h2 id="form-title">{title}</h2>
      <form class="submit" onSubmit={onSubmit}>
        {children}
        {problem.value === null ? null : <p role="alert">{problem.value}</p>}
        <div class="actions">
          <Button onClick={() => dialog.current?.close()}>Go back</Button>
          <button type="submit">{action}</button>
        </div>
      </form>
    </dialog>
  );
}
