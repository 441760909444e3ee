// Details of one worker: its running tasks, its types, and any stalls or handler problems.
import type { WorkerJson, WorkersJson } from "../../../contract/resources/cluster.js";
import type { FrameNode } from "../../../contract/resources/overview.js";
import { Copyable } from "../../components/copyable.js";
import { Fact, Facts } from "../../components/facts.js";
import { Figure } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";
import { useResponse } from "../../state/responses.js";
import { hrefOf } from "../../state/route.js";
import { formatSpan } from "../../components/age.js";

export function WorkerDetails({ node }: { readonly node: FrameNode }) {
  const { data, problem } = useResponse<WorkersJson>("workers");
  const worker = data?.workers.find(({ id }) => id === node.id);
  return (
    <section aria-labelledby="worker">
      <h2 id="worker">{node.id}</h2>
      <Facts>
        <Fact name="Running">
          <a href={hrefOf("tasks", null, { worker: node.id, status: "running" })}>
            <Figure value={node.running} /> tasks
          </a>
        </Fact>
        <Fact name="Role">
          <a href={hrefOf("mesh", node.id)}>
            {node.role} in term {node.term}
          </a>
        </Fact>
        <Fact name="Labels">{node.labels.length === 0 ? "none" : node.labels.join(", ")}</Fact>
        {worker === undefined ? null : <WorkerFacts worker={worker} node={node} />}
      </Facts>
      {worker === undefined && problem !== null ? <p>{problem}</p> : null}
    </section>
  );
}

function WorkerFacts({ worker, node }: { readonly worker: WorkerJson; readonly node: FrameNode }) {
  const { types, heldTypes, blockingTypes, handlerTrouble, relativeServiceTime } = worker;
  return (
    <>
      <Fact name="Task types">{types.join(", ")}</Fact>
      {handlerTrouble === null ? null : (
        <Fact name="Handlers">
          <StateMark state="failed">{handlerTrouble}</StateMark>
          {heldTypes.length === 0 ? null : `; others run ${heldTypes.join(", ")}`}
        </Fact>
      )}
      {blockingTypes.length === 0 ? null : (
        <Fact name="Blocking types">
          {blockingTypes.map(({ type }) => type).join(", ")}: give them <code>thread: true</code>
        </Fact>
      )}
      <Fact name="Speed">
        <Figure value={relativeServiceTime} />× the median worker’s run time
      </Fact>
      <Fact name="Stalls">
        {node.stalls === 0 ? (
          "none"
        ) : (
          <>
            {node.stalls}×, longest <Figure value={worker.longestStallMs} unit="ms" />
          </>
        )}
      </Fact>
      <Fact name="Process">
        <Copyable text={`${worker.host} ${node.pid ?? ""}`} />, version {worker.version}
      </Fact>
    </>
  );
}

// Workers that are silent or stuck, and what happens to their tasks.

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
