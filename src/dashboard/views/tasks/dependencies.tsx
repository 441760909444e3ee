// Shows a task's dependencies and its flow as trees.
import { useSignal } from "@preact/signals";
import { errorSummary } from "../../../contract/error-text.js";
import { shownStatus } from "../../../contract/presentation.js";
import type { TaskJson, TaskTreeJson } from "../../../contract/resources/task.js";
import { Copyable } from "../../components/copyable.js";
import { StateMark } from "../../components/state-mark.js";
import { useResponse } from "../../state/responses.js";
import { hrefOf } from "../../state/route.js";
import { Section } from "./section.js";
import { nameOf } from "./submission.js";
import { Button } from "../../components/button.js";

/** Levels expanded automatically. Each task in the tree costs a gateway call. */
const OPEN_LEVELS = 3;
const PAGE_SIZE = 10;
const SLOW_REFRESH = { minIntervalMs: 3_000 };

export function Dependencies({ task }: { readonly task: TaskJson }) {
  const { after, onDependencyFailure, waitsFor } = task;
  if (after.length === 0) {
    return waitsFor.length === 0 ? null : (
      <Section title="Runs after">
        <Branch ids={waitsFor} level={1} />
        <p class="aside">That task has the same debounce key and has already started.</p>
      </Section>
    );
  }
  return (
    <Section title="Runs after">
      <Branch ids={after} level={1} />
      {waitsFor.length === 0 ? null : (
        <p class="aside">
          {onDependencyFailure === "run"
            ? "It runs even if one of them fails."
            : "It is cancelled if one of them fails."}
        </p>
      )}
    </Section>
  );
}

interface BranchProps {
  readonly ids: readonly string[];
  /** 1 for direct dependencies. */
  readonly level: number;
}

function Branch({ ids, level }: BranchProps) {
  const shownCount = useSignal(level <= OPEN_LEVELS ? PAGE_SIZE : 0);
  const hiddenCount = ids.length - shownCount.value;
  return (
    <ul class="branch">
      {ids.slice(0, shownCount.value).map((id) => (
        <Dependency key={id} id={id} level={level} />
      ))}
      {hiddenCount > 0 ? (
        <li>
          <Button class="quiet" onClick={() => (shownCount.value += PAGE_SIZE)}>
            {hiddenCount} more
          </Button>
        </li>
      ) : null}
    </ul>
  );
}

function Dependency({ id, level }: { readonly id: string; readonly level: number }) {
  const { data: task, problem } = useResponse<TaskJson>(`tasks/${id}`, SLOW_REFRESH);
  if (task === undefined) {
    return (
      <li>
        <Copyable text={id} /> <span class="aside">{problem === null ? "" : "was removed"}</span>
      </li>
    );
  }
  return (
    <li>
      <StateMark state={shownStatus(task)} /> <TaskLink task={task} />
      {task.after.length === 0 ? null : <Branch ids={task.after} level={level + 1} />}
    </li>
  );
}

/** The task's ancestors and all their descendants. */
export function Flow({ id }: { readonly id: string }) {
  const tasks = useResponse<TaskTreeJson>(`tasks/${id}/tree`, SLOW_REFRESH).data?.tasks ?? [];
  if (tasks.length < 2) return null;
  return (
    <Section title="Flow">
      <ul class="task-tree">
        {tasks.map(({ depth, omitted, error, ...task }) => (
          <li
            key={task.id}
            aria-level={depth + 1}
            aria-current={task.id === id}
            style={{ marginLeft: `min(${depth * 1.25}rem, 50%)` }}
          >
            <StateMark state={shownStatus(task)} /> <TaskLink task={task} />{" "}
            <span class="aside">
              in {task.queue}
              {task.waitingFor && `, waiting for ${task.waitingFor}`}
            </span>{" "}
            {error && task.id !== id && task.status !== "completed" ? (
              <span class="error-text">{errorSummary(error)}</span>
            ) : null}{" "}
            {omitted > 0 ? (
              <a href={hrefOf("tasks", null, { parent: task.id })}>{omitted} more children</a>
            ) : null}
          </li>
        ))}
      </ul>
    </Section>
  );
}

function TaskLink({
  task,
}: {
  readonly task: Pick<TaskTreeJson["tasks"][0], "id" | "type" | "job">;
}) {
  return (
    <a href={hrefOf("tasks", task.id)}>
      {nameOf(task)} <code>{task.job?.id ?? task.id}</code>
    </a>
  );
}
