// The tasks view: the list, a single task, or the submit form.
import type { Snapshot } from "../../state/history.js";
import { currentRoute } from "../../state/route.js";
import { SubmitForm } from "./submit-form.js";
import { TaskList } from "./task-list.js";
import { TaskDetails } from "./task-details.js";
import "./tasks.css";

/** The route ID of the submit form. */
const NEW_TASK_ID = "new";

export function Tasks({ snapshot }: { readonly snapshot: Snapshot }) {
  const { id } = currentRoute();
  if (id === null) return <TaskList snapshot={snapshot} />;
  if (id === NEW_TASK_ID) return <SubmitForm snapshot={snapshot} />;
  return <TaskDetails key={id} id={id} snapshot={snapshot} />;
}
