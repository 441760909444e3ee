// Lists a task's attempts, newest first, with the reason for each placement and the full error of each failure.
import type { FrameWorker } from "../../../contract/resources/overview.js";
import type { TaskJson } from "../../../contract/resources/task.js";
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
        {attempts.map(({ attempt, fence, workerId, placed, ended }) => {
          // Undefined while the attempt is running.
          const finished = history.find((one) => one.fence === fence);
          const error = finished ? (finished.stack ?? attemptErrorText(finished)) : null;
          const process = processOf(workers.find(({ id }) => id === workerId));
          return (
            <li key={fence}>
              <h3>
                Attempt {attempt} on <a href={hrefOf("workers", workerId)}>{workerId}</a>
                {process === "" ? "" : ` (${process})`}
              </h3>
              {placed === null ? null : <p class="aside">{formatSentence(placed)}</p>}
              {ended === null || error !== null ? null : <p>{formatSentence(ended)}</p>}
              {error === null ? null : (
                <details>
                  <summary>{finished?.outcome.replaceAll("_", " ")}</summary>
                  <pre tabIndex={0}>{error}</pre>
                </details>
              )}
            </li>
          );
        })}
      </ol>
    </Section>
  );
}
