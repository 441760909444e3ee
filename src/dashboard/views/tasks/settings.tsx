// How a task was submitted.
import { formatSpan } from "../../pieces/age.js";
import { Copyable } from "../../pieces/copyable.js";
import { Fact, Facts } from "../../pieces/facts.js";
import { hrefOf } from "../../state/route.js";
import type { Task } from "../../state/task.js";
import { Part } from "./part.js";

export interface SettingsProps {
  readonly task: Task;
  readonly traceId: string | null;
}

export function Settings({ task, traceId }: SettingsProps) {
  const { queue, priority, maxAttempts, backoff, timeoutMs, requires, schedule, parent } = task;
  return (
    <Part title="Submitted with">
      <Facts>
        <Fact name="Queue">
          <a href={hrefOf("queues", queue)}>{queue}</a>
        </Fact>
        <Fact name="Priority">{priority} of 9</Fact>
        <Fact name="Attempts">
          at most {maxAttempts}
          {backoff === null ? null : `, ${backoffText(backoff)}`}
        </Fact>
        {timeoutMs === null ? null : <Fact name="Timeout">{formatSpan(timeoutMs)} an attempt</Fact>}
        <Time name="Not before" at={task.status === "scheduled" ? task.runAt : null} />
        <Time name="Deadline" at={task.deadlineAt} />
        {requires.length === 0 ? null : <Fact name="Required labels">{requires.join(", ")}</Fact>}
        <Key name="Idempotency key" text={task.idempotencyKey} />
        <Key name="Unique key" text={task.uniqueKey} />
        {schedule === null ? null : (
          <Fact name="Schedule">
            <a href={hrefOf("schedules", schedule)}>{schedule}</a>
          </Fact>
        )}
        {parent === null ? null : (
          <Fact name="Submitted by">
            <a href={hrefOf("tasks", parent)}>{parent}</a>
          </Fact>
        )}
        {Object.entries(task.metadata).map(([name, text]) => (
          <Key key={name} name={name} text={text} />
        ))}
        <Key name="Trace" text={traceId} />
      </Facts>
    </Part>
  );
}

function Time({ name, at }: { readonly name: string; readonly at: string | null }) {
  if (at === null) return null;
  return (
    <Fact name={name}>
      <time dateTime={at}>{new Date(at).toLocaleString()}</time>
    </Fact>
  );
}

function Key({ name, text }: { readonly name: string; readonly text: string | null }) {
  if (text === null) return null;
  return (
    <Fact name={name}>
      <Copyable text={text} />
    </Fact>
  );
}

function backoffText({ type, delayMs, maxMs }: NonNullable<Task["backoff"]>): string {
  if (type === "fixed") return `${formatSpan(delayMs)} apart`;
  return `first ${formatSpan(delayMs)} apart, doubling up to ${formatSpan(maxMs)}`;
}
