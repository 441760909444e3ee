// Tasks that died of the same: what the last one of them says.
import type { ComponentChildren } from "preact";
import { Fact, Facts } from "../../pieces/facts.js";
import { Figure } from "../../pieces/figure.js";
import { useInSight } from "../../pieces/in-sight.js";
import { useAnswer } from "../../state/answers.js";
import { hrefOf } from "../../state/route.js";
import type { Task } from "../../state/task.js";

/** As `GET /dead-letters/groups` has it: of one type, and of errors that differ in numbers alone. */
export interface DeadGroup {
  readonly id: string;
  readonly type: string;
  readonly error: { readonly name: string; readonly message: string } | null;
  readonly count: number;
  readonly lastTaskId: string;
  readonly firstDiedAt: string;
  readonly lastDiedAt: string;
}

export function errorText({ error }: DeadGroup): string {
  return error === null ? "no error recorded" : `${error.name}: ${error.message}`;
}

export interface GroupProps {
  readonly group: DeadGroup;
  /** What can be done with its tasks. */
  readonly children: ComponentChildren;
}

export function Group({ group, children }: GroupProps) {
  const { id, type, count, lastTaskId } = group;
  const { data: task } = useAnswer<Task>(`tasks/${lastTaskId}`);
  const inSight = useInSight(id);
  const last = task?.history.at(-1);
  const workerId = last?.workerId ?? null;
  const stack = last?.stack ?? null;
  return (
    <section aria-labelledby="group" ref={inSight}>
      <div class="heading">
        <h2 id="group">
          <Figure value={count} /> × {type}
        </h2>
        <a href={hrefOf("tasks", null, { status: "dead", group: id })}>list them</a>
        {children}
      </div>
      <p class="error-text">{errorText(group)}</p>
      <Facts>
        <Fact name="Latest task">
          <a href={hrefOf("tasks", lastTaskId)}>{lastTaskId}</a>
        </Fact>
        {task === undefined ? null : (
          <>
            <Fact name="Queue">
              <a href={hrefOf("queues", task.queue)}>{task.queue}</a>
            </Fact>
            <Fact name="Attempts">
              {task.attempts} of {task.maxAttempts}
              {workerId === null ? "" : `, the last on ${workerId}`}
            </Fact>
          </>
        )}
      </Facts>
      {stack === null ? null : <pre tabIndex={0}>{stack}</pre>}
    </section>
  );
}
