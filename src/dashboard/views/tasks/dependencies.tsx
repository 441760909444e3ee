// Shows a task's dependencies as a tree.
import { useSignal } from "@preact/signals";
import type { TaskJson } from "../../../contract/resources/task.js";
import { Copyable } from "../../pieces/copyable.js";
import { StateMark } from "../../pieces/state-mark.js";
import { useResponse } from "../../state/responses.js";
import { hrefOf } from "../../state/route.js";
import { Part } from "./part.js";

/** Levels expanded automatically. Each task in the tree costs a gateway call. */
const OPEN_LEVELS = 3;
const SHOWN = 10;
const SELDOM = { pauseMs: 3_000 };

export function Dependencies({ task }: { readonly task: TaskJson }) {
  const { after, onDependencyFailure, waitsFor } = task;
  if (after.length === 0) {
    return waitsFor.length === 0 ? null : (
      <Part title="Runs after">
        <Branch ids={waitsFor} level={1} />
        <p class="aside">That task has the same debounce key and has already started.</p>
      </Part>
    );
  }
  return (
    <Part title="Runs after">
      <Branch ids={after} level={1} />
      {waitsFor.length === 0 ? null : (
        <p class="aside">
          {onDependencyFailure === "run"
            ? "It runs even if one of them fails."
            : "It is cancelled if one of them fails."}
        </p>
      )}
    </Part>
  );
}

interface BranchProps {
  readonly ids: readonly string[];
  /** 1 for direct dependencies. */
  readonly level: number;
}

function Branch({ ids, level }: BranchProps) {
  const shown = useSignal(level <= OPEN_LEVELS ? SHOWN : 0);
  const rest = ids.length - shown.value;
  return (
    <ul class="branch">
      {ids.slice(0, shown.value).map((id) => (
        <Dependency key={id} id={id} level={level} />
      ))}
      {rest > 0 ? (
        <li>
          <button type="button" class="quiet" onClick={() => (shown.value += SHOWN)}>
            {rest} more
          </button>
        </li>
      ) : null}
    </ul>
  );
}

function Dependency({ id, level }: { readonly id: string; readonly level: number }) {
  const { data: task, problem } = useResponse<TaskJson>(`tasks/${id}`, SELDOM);
  if (task === undefined) {
    return (
      <li>
        <Copyable text={id} /> <span class="aside">{problem === null ? "" : "was removed"}</span>
      </li>
    );
  }
  return (
    <li>
      <StateMark state={task.status} /> <a href={hrefOf("tasks", id)}>{task.type}</a>{" "}
      <Copyable text={id} />
      {task.after.length === 0 ? null : <Branch ids={task.after} level={level + 1} />}
    </li>
  );
}
