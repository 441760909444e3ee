// External workers, as the Mesh, Tasks and Workers views show them.
import type { WorkersJson } from "../../../contract/resources/cluster.js";
import type { Frame, FrameWorker } from "../../../contract/resources/overview.js";
import { Fact, Facts, LinkFact } from "../../components/facts.js";
import { Figure } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";
import { useResponse } from "../../state/responses.js";
import { hrefOf } from "../../state/route.js";

const NAME_COLLATOR = new Intl.Collator("en", { numeric: true });

/** Sorted by ID. */
export function externalWorkersOf({ workers = [] }: Frame): readonly FrameWorker[] {
  return workers.toSorted((a, b) => NAME_COLLATOR.compare(a.id, b.id));
}

/** Describes the worker's process, such as "box, PID 4711". Parts that it did not report are omitted. */
export function processOf(worker: Pick<FrameWorker, "host" | "pid"> | undefined): string {
  const { host = "", pid = 0 } = worker ?? {};
  return [host, pid === 0 ? "" : `PID ${pid}`].filter(Boolean).join(", ");
}

export function stateOf({ state, paused, heldTypes }: FrameWorker): string {
  if (state !== "active") return state;
  if (paused) return "paused";
  return heldTypes.length > 0 ? "stuck" : state;
}

export function ExternalWorkerFacts({ worker }: { readonly worker: FrameWorker }) {
  const { id, attachedBy, running, concurrency, completed, failed } = worker;
  const details = useResponse<WorkersJson>("workers").data?.workers.find((one) => one.id === id);
  return (
    <Facts>
      <Fact name="State">
        <StateMark state={stateOf(worker)} />
      </Fact>
      <Fact name="Process">{processOf(worker) || "not reported"}</Fact>
      <LinkFact name="Connected to" view="mesh" id={attachedBy} />
      <Fact name="Tasks">
        <a href={hrefOf("tasks", null, { worker: id, status: "running" })}>
          <Figure value={running} /> of <Figure value={concurrency} /> slots used
        </a>
      </Fact>
      <Fact name="Attempts">
        <Figure value={completed} /> completed, <Figure value={failed} /> failed
      </Fact>
      {details === undefined ? null : (
        <>
          <Fact name="Task types">{details.types.join(", ")}</Fact>
          <Fact name="Queues">{details.queues.join(", ") || "all"}</Fact>
        </>
      )}
    </Facts>
  );
}
