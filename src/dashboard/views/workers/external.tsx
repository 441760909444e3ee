// External workers, as the Mesh, Tasks and Workers views show them.
import type { WorkerJson, WorkersJson } from "../../../contract/resources/cluster.js";
import { Fact, Facts } from "../../pieces/facts.js";
import { Figure } from "../../pieces/figure.js";
import { StateMark } from "../../pieces/state-mark.js";
import { type AnswerOptions, useAnswer } from "../../state/answers.js";
import { hrefOf } from "../../state/route.js";

const BY_NAME = new Intl.Collator("en", { numeric: true });

/** Sorted by ID; empty until they are known. */
export function useExternalWorkers(options?: AnswerOptions): readonly WorkerJson[] {
  const workers = useAnswer<WorkersJson>("workers", options).data?.workers ?? [];
  return workers
    .filter(({ role }) => role === "external")
    .sort((a, b) => BY_NAME.compare(a.id, b.id));
}

/** "box, PID 4711", or as much of that as the worker reported. */
export function processOf(worker: WorkerJson | undefined): string {
  const { host = "", pid = 0 } = worker ?? {};
  return [host, pid === 0 ? "" : `PID ${pid}`].filter(Boolean).join(", ");
}

export function stateOf({ state, heldTypes }: WorkerJson): string {
  return state === "active" && heldTypes.length > 0 ? "stuck" : state;
}

export function ExternalWorkerFacts({ worker }: { readonly worker: WorkerJson }) {
  const { id, attachedBy, running, concurrency, completed, failed, types, queues } = worker;
  return (
    <Facts>
      <Fact name="State">
        <StateMark state={stateOf(worker)} />
      </Fact>
      <Fact name="Process">{processOf(worker) || "not reported"}</Fact>
      {attachedBy === null ? null : (
        <Fact name="Connected to">
          <a href={hrefOf("mesh", attachedBy)}>{attachedBy}</a>
        </Fact>
      )}
      <Fact name="Tasks">
        <a href={hrefOf("tasks", null, { worker: id, status: "running" })}>
          <Figure value={running} /> of <Figure value={concurrency} /> slots used
        </a>
      </Fact>
      <Fact name="Attempts">
        <Figure value={completed} /> completed, <Figure value={failed} /> failed
      </Fact>
      <Fact name="Task types">{types.join(", ")}</Fact>
      <Fact name="Queues">{queues.length === 0 ? "all" : queues.join(", ")}</Fact>
    </Facts>
  );
}
