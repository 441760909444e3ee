// One task: why it stands where it does, its story, and everything that is known of it.
import { changeMany } from "../../pieces/change-many.js";
import { doAndTell } from "../../pieces/confirm.js";
import { Copyable } from "../../pieces/copyable.js";
import { Empty } from "../../pieces/empty.js";
import { StateMark } from "../../pieces/state-mark.js";
import { useAnswer } from "../../state/answers.js";
import { call } from "../../state/calls.js";
import type { Moment } from "../../state/frame.js";
import { hrefOf } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import type { Task } from "../../state/task.js";
import { Attempts } from "./attempts.js";
import { Dependencies } from "./dependencies.js";
import { JsonText } from "./json-text.js";
import { Part } from "./part.js";
import { Settings } from "./settings.js";
import { storyOf } from "./story.js";
import { Story } from "./story-line.js";
import { TaskLog } from "./task-log.js";
import { sentence, type Why } from "./why.js";

export interface OneTaskProps {
  readonly id: string;
  readonly moment: Moment;
}

export function OneTask({ id, moment }: OneTaskProps) {
  const path = `tasks/${encodeURIComponent(id)}`;
  const { data: task, problem } = useAnswer<Task>(path);
  const why = useAnswer<Why>(`${path}/why`);
  if (task === undefined) return <NoTask id={id} problem={problem} isPast={moment.isPast} />;
  const canAct = canDo(moment, "operate", task.queue);
  return (
    <article class="view task">
      <div class="title-line">
        <h1>{task.type}</h1>
        <StateMark state={task.status} />
        <Copyable text={task.id} />
        {canAct ? <Actions task={task} /> : null}
      </div>
      <div class="why" role="status" aria-label="Status explanation">
        {why.data?.reasons.map((reason) => (
          <p key={reason.code}>{sentence(reason)}</p>
        ))}
        {why.data === undefined && why.problem !== null ? <p>{why.problem}</p> : null}
      </div>
      <Story chapters={storyOf(task, why.data, moment.nowMs)} />
      <div class="parts">
        <Part title="Data">
          <Payload task={task} value={task.data} />
        </Part>
        {task.status === "completed" ? (
          <Part title="Result">
            <Payload task={task} value={task.result} />
          </Part>
        ) : null}
        <Attempts task={task} why={why.data} />
        <TaskLog path={`${path}/logs`} />
        <Dependencies task={task} />
        <Settings task={task} traceId={why.data?.accepted?.traceId ?? null} />
      </div>
    </article>
  );
}

function Payload({ task, value }: { readonly task: Task; readonly value: unknown }) {
  if (task.payloadHidden !== true) return <JsonText value={value} />;
  return <p class="aside">Hidden: requires the operate role for this queue.</p>;
}

function Actions({ task: { id, type, status } }: { readonly task: Task }) {
  const canRetry = status === "dead" || status === "cancelled";
  const hasEnded = canRetry || status === "completed";
  const retry = (): Promise<void> =>
    doAndTell(call("POST", `tasks/${id}/retry`), () => "Task retried.");
  return (
    <div class="task-actions">
      {canRetry ? (
        <button type="button" onClick={() => void retry()}>
          Retry
        </button>
      ) : null}
      {hasEnded ? null : (
        <button type="button" onClick={() => void changeMany("cancel", { ids: new Set([id]) })}>
          Cancel…
        </button>
      )}
      <a href={hrefOf("tasks", "new", { type, like: id })}>Submit a copy</a>
    </div>
  );
}

interface NoTaskProps {
  readonly id: string;
  readonly problem: string | null;
  readonly isPast: boolean;
}

function NoTask({ id, problem, isPast }: NoTaskProps) {
  return (
    <section class="view">
      <h1>Task</h1>
      {isPast ? (
        <Empty>The dashboard had not loaded this task at that time.</Empty>
      ) : problem === null ? null : (
        <Empty>
          {problem} Finished tasks are deleted after the retention period, and <code>{id}</code> may
          be one of them. <a href={hrefOf("tasks")}>All tasks</a>
        </Empty>
      )}
    </section>
  );
}
