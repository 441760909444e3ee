// The tasks view: the list, a single task, or the submit form.
import type { Moment } from "../../state/history.js";
import { currentRoute } from "../../state/route.js";
import { SubmitForm } from "./submit-form.js";
import { TaskList } from "./task-list.js";
import { OneTask } from "./one-task.js";
import "./tasks.css";

/** The route ID of the submit form. */
const NEW = "new";

export function Tasks({ moment }: { readonly moment: Moment }) {
  const { id } = currentRoute();
  if (id === null) return <TaskList moment={moment} />;
  if (id === NEW) return <SubmitForm moment={moment} />;
  return <OneTask key={id} id={id} moment={moment} />;
}
