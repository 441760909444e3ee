// The task page: why the task is in its state, its history and all its details.
import { formatExactDuration } from "../../../contract/input/duration.js";
import { bullmqOptionsOf } from "../../../contract/jobs.js";
import { debounceText, retentionText } from "../../../contract/option-text.js";
import { shownStatus } from "../../../contract/presentation.js";
import type { TaskJson, TaskLogJson } from "../../../contract/resources/task.js";
import type { StepPageJson } from "../../../contract/resources/step.js";
import type { WhyJson } from "../../../contract/resources/why.js";
import type { Snapshot } from "../../state/history.js";
import { formatClock } from "../../components/age.js";
import { Copyable } from "../../components/copyable.js";
import { Empty } from "../../components/empty.js";
import { Fact, Facts, LinkFact } from "../../components/facts.js";
import { formatNumber } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";
import { useResponse } from "../../state/responses.js";
import { hrefOf } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { Dependencies, Flow } from "./dependencies.js";
import { LastError, withoutLastError } from "./last-error.js";
import { JsonText, Section } from "./section.js";
import { StepTimeline } from "./step-timeline.js";
import { StopFacts, useStoppedStep } from "./stop.js";
import { TaskHistory, formatSentence } from "./task-history.js";
import { dataOf, nameOf } from "./submission.js";
import { TaskActions } from "./task-actions.js";
import { TaskOutput } from "./task-output.js";

export interface TaskDetailsProps {
  readonly id: string;
  readonly snapshot: Snapshot;
}

export function TaskDetails({ id, snapshot }: TaskDetailsProps) {
  const path = `tasks/${encodeURIComponent(id)}`;
  const { data: task, problem } = useResponse<TaskJson>(path);
  const why = useResponse<WhyJson>(`${path}/why`);
  const steps = useResponse<StepPageJson>(task === undefined ? null : `${path}/steps`).data;
  const stoppedStep = useStoppedStep(task);
  if (task === undefined) return <MissingTask problem={problem} isPast={snapshot.isPast} />;
  const command = why.data?.reasons.find((reason) => reason.command !== undefined)?.command;
  const canAct = canDo(snapshot, "operate", task.queue);
  return (
    <article class="view task">
      <div class="title-line">
        <h1>{nameOf(task)}</h1>
        {task.job === undefined ? null : (
          <span>
            job <Copyable text={task.job.id} />
          </span>
        )}
        <StateMark state={shownStatus(task)} />
        {task.rollback?.state === "active" ? (
          <StateMark state="waiting">rolling back</StateMark>
        ) : null}
        <Copyable text={task.id} />
        {canAct ? (
          <TaskActions
            task={task}
            hasDeadChildren={command?.endsWith("--failed") === true}
            stoppedStep={stoppedStep}
          />
        ) : null}
      </div>
      <LastError task={task} />
      <div class="why" role="status" aria-label="Status explanation">
        {why.data?.reasons.map((reason) => (
          <p key={reason.message}>
            {formatSentence({ message: withoutLastError(task, reason.message) })}
            {reason.command === undefined ? null : (
              <>
                {" "}
                Fix the cause, then run <Copyable text={reason.command} />
              </>
            )}
          </p>
        ))}
        {why.data === undefined && why.problem !== null ? <p>{why.problem}</p> : null}
      </div>
      {task.stopped === true ? <StopFacts step={stoppedStep} why={why.data} /> : null}
      <div class="parts">
        <Section title="Data">
          <Payload task={task} value={dataOf(task)} />
        </Section>
        {task.progressData === undefined ? null : (
          <Section title="Progress">
            <Payload task={task} value={task.progressData} />
          </Section>
        )}
        {task.status === "completed" ? (
          <Section title="Result">
            <Payload task={task} value={task.result} />
          </Section>
        ) : null}
      </div>
      {snapshot.isPast ? null : <TaskOutput key={task.id} task={task} />}
      {task.parent === null && task.children === null ? null : <Flow id={id} />}
      <StepTimeline task={task} firstPage={steps} nowMs={snapshot.nowMs} canAct={canAct} />
      <TaskHistory task={task} why={why.data} undone={steps?.undone} snapshot={snapshot} />
      <div class="parts">
        <TaskLog path={`${path}/logs`} />
        <Dependencies task={task} />
        <Settings task={task} traceId={why.data?.accepted?.traceId ?? null} />
      </div>
      {why.data === undefined ? null : <LogPositions why={why.data} />}
    </article>
  );
}

function LogPositions({ why: { accepted, attempts, reasons } }: { readonly why: WhyJson }) {
  const [last] = reasons;
  const inTerm = (term: number | null | undefined): string => (term ? `term ${term}, ` : "");
  return (
    <details>
      <summary>Details: positions in the replicated log</summary>
      <Facts>
        {accepted && (
          <Fact name="Accepted">{`${inTerm(accepted.term)}index ${accepted.index}`}</Fact>
        )}
        {attempts.map(({ attempt, fence, term }) => (
          <Fact key={fence} name={`Attempt ${attempt}`}>{`${inTerm(term)}fence ${fence}`}</Fact>
        ))}
        {last?.index === undefined ? null : (
          <Fact name="Last change">{`${inTerm(last.term)}index ${last.index}`}</Fact>
        )}
      </Facts>
    </details>
  );
}

function Payload({ task, value }: { readonly task: TaskJson; readonly value: unknown }) {
  if (task.payloadHidden !== true) return <JsonText value={value} />;
  return <p class="aside">Hidden: requires the operate role for this queue.</p>;
}

interface MissingTaskProps {
  readonly problem: string | null;
  readonly isPast: boolean;
}

function MissingTask({ problem, isPast }: MissingTaskProps) {
  return (
    <section class="view">
      <h1>Task</h1>
      {isPast ? (
        <Empty>The dashboard had not loaded this task at that time.</Empty>
      ) : problem === null ? null : (
        <Empty>
          {formatSentence({ message: problem })} <a href={hrefOf("tasks")}>All tasks</a>
        </Empty>
      )}
    </section>
  );
}

// The lines that a task's handlers wrote with `ctx.log`, oldest first.

/** @param path the gateway path, whose response holds all retained lines */
function TaskLog({ path }: { readonly path: string }) {
  const lines = useResponse<TaskLogJson>(path).data?.lines ?? [];
  if (lines.length === 0) return null;
  return (
    <Section title="Log">
      <ol class="log" tabIndex={0}>
        {lines.map(({ at, attempt, level, message, fields }, index) => (
          <li key={index} data-level={level}>
            <time dateTime={at}>{formatClock(Date.parse(at))}</time>
            <span class="aside">
              {attempt}/{level}
            </span>
            <span>
              {message}
              {fields === null ? null : <span class="aside"> {JSON.stringify(fields)}</span>}
            </span>
          </li>
        ))}
      </ol>
    </Section>
  );
}

// Shows the options that a task was submitted with.

export interface SettingsProps {
  readonly task: TaskJson;
  readonly traceId: string | null;
}

function Settings({ task, traceId }: SettingsProps) {
  const { queue, priority, maxAttempts, backoff, timeoutMs, requires, schedule, parent } = task;
  const retention = retentionText(task.retention);
  return (
    <Section title="Submitted with">
      <Facts>
        <LinkFact name="Queue" view="queues" id={queue} />
        {/* A job's framework orders and retries it. */}
        {task.job ? (
          <Fact name="Framework">
            {task.job.framework} <code>{JSON.stringify(bullmqOptionsOf(task), null, 1)}</code>
          </Fact>
        ) : (
          <>
            <Fact name="Priority">{priority} of 9</Fact>
            <Fact name="Attempts">
              at most {maxAttempts}
              {backoff === null ? null : `, ${backoffText(backoff)}`}
            </Fact>
          </>
        )}
        {timeoutMs === null ? null : (
          <Fact name="Timeout">{formatExactDuration(timeoutMs)} an attempt</Fact>
        )}
        <TimeFact name="Not before" at={task.status === "scheduled" ? task.runAt : null} />
        <TimeFact name="Deadline" at={task.deadlineAt} />
        {requires.length === 0 ? null : <Fact name="Required labels">{requires.join(", ")}</Fact>}
        <KeyFacts task={task} />
        {Object.entries(task.uses ?? {}).map(([name, amount]) => (
          <Fact key={name} name="Uses">
            {formatNumber(amount)} of <a href={hrefOf("limits", name)}>{name}</a>
          </Fact>
        ))}
        {task.onDead && <Fact name="If it dies">submits {task.onDead}</Fact>}
        {task.onParentFailure && <Fact name="If its parent fails">is cancelled</Fact>}
        {retention === "" ? null : <Fact name="Retention">{retention}</Fact>}
        <LinkFact name="Schedule" view="schedules" id={schedule} />
        <LinkFact name="Submitted by" view="tasks" id={parent} />
        {Object.entries(task.metadata).map(([name, text]) => (
          <CopyableFact key={name} name={name} text={text} />
        ))}
        <CopyableFact name="Trace" text={traceId} />
      </Facts>
    </Section>
  );
}

/** Shows the task's keys. A key that other tasks can share links to those tasks. */
function KeyFacts({ task }: { readonly task: TaskJson }) {
  const { queue, type, concurrencyKey, uniqueKey, keyScope, debounce } = task;
  const scope = keyScope === undefined || keyScope === "mesh" ? {} : { [keyScope]: task[keyScope] };
  return (
    <>
      {concurrencyKey === null ? null : (
        <Fact name="Concurrency key">
          <a href={hrefOf("tasks", null, { queue, concurrencyKey })}>{concurrencyKey}</a> (
          <a href={hrefOf("limits", null, { key: concurrencyKey })}>limits</a>)
        </Fact>
      )}
      <CopyableFact name="Job ID" text={task.job ? null : (task.externalId ?? null)} />
      <CopyableFact name="Idempotency key" text={task.idempotencyKey} />
      {uniqueKey === null ? null : (
        <Fact name="Unique key">
          <a href={hrefOf("tasks", null, { ...scope, uniqueKey })}>{uniqueKey}</a>
        </Fact>
      )}
      {keyScope === undefined ? null : <Fact name="Key scope">{keyScope}</Fact>}
      {debounce === undefined ? null : (
        <>
          <Fact name="Debounce key">
            <a href={hrefOf("tasks", null, { queue, type, debounceKey: debounce.key })}>
              {debounce.key}
            </a>
          </Fact>
          <Fact name="Debounce delay">{debounceText(debounce)}</Fact>
        </>
      )}
    </>
  );
}

function TimeFact({ name, at }: { readonly name: string; readonly at: string | null }) {
  if (at === null) return null;
  return (
    <Fact name={name}>
      <time dateTime={at}>{formatClock(Date.parse(at))}</time>
    </Fact>
  );
}

function CopyableFact({ name, text }: { readonly name: string; readonly text: string | null }) {
  if (text === null) return null;
  return (
    <Fact name={name}>
      <Copyable text={text} />
    </Fact>
  );
}

function backoffText({ type, delayMs, maxMs }: NonNullable<TaskJson["backoff"]>): string {
  if (type === "fixed") return `${formatExactDuration(delayMs)} apart`;
  return `first ${formatExactDuration(delayMs)} apart, doubling up to ${formatExactDuration(maxMs)}`;
}
