// Lists a task's attempts, newest first, with the reason for each placement and the full error of each failure.
import type { FrameWorker } from "../../../contract/resources/overview.js";
import type { AttemptJson, TaskJson } from "../../../contract/resources/task.js";
import type { WhyJson } from "../../../contract/resources/why.js";
import { attemptErrorText } from "../../../contract/worker-protocol.js";
import { formatSentence } from "./task-history.js";
import { hrefOf } from "../../state/route.js";
import { processOf } from "../workers/external.js";
import { Section } from "./section.js";

export interface AttemptsProps {
  readonly task: TaskJson;
  readonly why: WhyJson | undefined;
  readonly workers: readonly FrameWorker[];
}

export function Attempts({ task: { history }, why, workers }: AttemptsProps) {
  const attempts = why?.attempts.toReversed() ?? [];
  if (attempts.length === 0) return null;
  return (
    <Section title="Attempts">
      <ol class="attempts">
        {attempts.map((one) => (
          <Attempt
            key={one.fence}
            why={one}
            finishedAttempt={history.find(({ fence }) => fence === one.fence)}
            process={processOf(workers.find(({ id }) => id === one.workerId))}
          />
        ))}
      </ol>
    </Section>
  );
}

interface AttemptProps {
  readonly why: WhyJson["attempts"][number];
  /** Undefined while the attempt is running. */
  readonly finishedAttempt: AttemptJson | undefined;
  /** Host and PID of an external worker that is still connected; otherwise empty. */
  readonly process: string;
}

function Attempt({ why, finishedAttempt, process }: AttemptProps) {
  const { attempt, workerId, placed } = why;
  const error =
    finishedAttempt === undefined
      ? null
      : (finishedAttempt.stack ?? attemptErrorText(finishedAttempt));
  return (
    <li>
      <h3>
        Attempt {attempt} on <a href={hrefOf("workers", workerId)}>{workerId}</a>
        {process === "" ? "" : ` (${process})`}
      </h3>
      {placed === null ? null : <p class="aside">{formatSentence(placed)}</p>}
      {why.ended === null || error !== null ? null : <p>{formatSentence(why.ended)}</p>}
      {error === null ? null : (
        <details>
          <summary>{finishedAttempt?.outcome.replaceAll("_", " ")}</summary>
          <pre tabIndex={0}>{error}</pre>
        </details>
      )}
    </li>
  );
}
