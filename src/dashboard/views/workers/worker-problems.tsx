// Workers that are silent or stuck, and what happens to their tasks.
import type { WorkerJson, WorkersJson } from "../../../contract/resources/cluster.js";
import { formatSpan } from "../../components/age.js";
import { StateMark } from "../../components/state-mark.js";
import { useResponse } from "../../state/responses.js";

/** Shows all affected workers, or just the one with `workerId`. Renders nothing if they are healthy. */
export function WorkerProblems({ workerId }: { readonly workerId?: string }) {
  const { data } = useResponse<WorkersJson>("workers");
  const workers = (data?.workers ?? []).filter(
    ({ id }) => workerId === undefined || id === workerId,
  );
  return workers.map((worker) => {
    const text = problemOf(worker);
    return text === null ? null : (
      <p key={worker.id}>
        <StateMark state="failed">{worker.id}</StateMark>: {text}.
      </p>
    );
  });
}

function problemOf({ running, releaseInMs, handlerTrouble }: WorkerJson): string | null {
  if (releaseInMs === undefined) return handlerTrouble;
  const tasks = running === 1 ? "task" : `${running} tasks`;
  return `not responding. It keeps its ${tasks} for up to ${formatSpan(releaseInMs)} more, in case it recovers`;
}
