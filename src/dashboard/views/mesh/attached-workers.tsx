// The external workers below the ring: a load gauge for each, grouped by node.
import type { FrameWorker } from "../../../contract/resources/overview.js";
import { Figure } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";
import { hrefOf } from "../../state/route.js";
import { processOf, stateOf } from "../workers/external.js";

/** With more workers than this, only their gauges are drawn. */
const MAX_LABELLED = 5;

export interface AttachedWorkersProps {
  readonly workers: readonly FrameWorker[];
  readonly selectedId: string | null;
}

export function AttachedWorkers({ workers, selectedId }: AttachedWorkersProps) {
  if (workers.length === 0) return null;
  const isLabelled = workers.length <= MAX_LABELLED;
  const nodes = [...new Set(workers.map(({ attachedBy }) => attachedBy ?? ""))].sort((a, b) =>
    a.localeCompare(b, "en", { numeric: true }),
  );
  const states = workers.map(stateOf).filter((state) => state !== "active");
  return (
    <section class="attached" aria-label="External workers" data-labelled={isLabelled}>
      <h2>
        <WorkerLoad workers={workers} noun="external worker" /> slots used
        {[...new Set(states)].sort().map((state) => (
          <StateMark key={state} state={state}>
            {states.filter((one) => one === state).length} {state}
          </StateMark>
        ))}
      </h2>
      {nodes.map((node) => {
        const nodeWorkers = workers.filter(({ attachedBy }) => (attachedBy ?? "") === node);
        const tabStop = nodeWorkers.find(({ id }) => id === selectedId) ?? nodeWorkers[0];
        const title = node === "" ? "no node" : `via ${node}`;
        return (
          <div key={node} class="attached-row">
            <span class="load">{title}</span>
            <div role="toolbar" aria-label={title} onKeyDown={moveFocus}>
              {nodeWorkers.map((worker) => (
                <WorkerLink
                  key={worker.id}
                  worker={worker}
                  isLabelled={isLabelled}
                  isSelected={worker.id === selectedId}
                  isTabStop={isLabelled || worker === tabStop}
                />
              ))}
            </div>
          </div>
        );
      })}
    </section>
  );
}

export interface WorkerLoadProps {
  readonly workers: readonly FrameWorker[];
  readonly noun?: string;
}

/** Shows the number of workers and their used slots, such as "2 workers: 7/20". */
export function WorkerLoad({ workers, noun = "worker" }: WorkerLoadProps) {
  const total = (field: "running" | "concurrency"): number =>
    workers.reduce((sum, worker) => sum + worker[field], 0);
  return (
    <>
      {workers.length} {workers.length === 1 ? noun : `${noun}s`}:{" "}
      <Figure value={total("running")} />/
      <Figure value={total("concurrency")} />
    </>
  );
}

interface WorkerLinkProps {
  readonly worker: FrameWorker;
  readonly isLabelled: boolean;
  readonly isSelected: boolean;
  readonly isTabStop: boolean;
}

function WorkerLink({ worker, isLabelled, isSelected, isTabStop }: WorkerLinkProps) {
  const { id, running, concurrency } = worker;
  const [state, process] = [stateOf(worker), processOf(worker)];
  const load = `${running}/${concurrency} slots used`;
  // One task in a thousand slots must still be visible.
  const percent =
    running === 0 ? 0 : Math.max(10, (100 * running) / Math.max(running, concurrency));
  return (
    <a
      href={hrefOf("mesh", id)}
      title={isLabelled ? undefined : [id, process, state, load].filter(Boolean).join(", ")}
      aria-current={isSelected ? "true" : undefined}
      tabIndex={isTabStop ? 0 : -1}
    >
      <span class="gauge" style={{ "--used": `${percent}%` }}>
        {state === "active" || isLabelled ? null : <StateMark state={state}>{null}</StateMark>}
      </span>
      {isLabelled ? (
        <>
          <span class="figure">{id}</span> <span class="load">{process}</span>{" "}
          <span class="load">{load}</span> {state === "active" ? null : <StateMark state={state} />}
        </>
      ) : null}
    </a>
  );
}

/** The gauges of a node are one tab stop, and the arrow keys move between them. */
function moveFocus(event: KeyboardEvent): void {
  const link = event.target as HTMLElement;
  const targets: Readonly<Record<string, Element | null | undefined>> = {
    ArrowLeft: link.previousElementSibling,
    ArrowRight: link.nextElementSibling,
    Home: link.parentElement?.firstElementChild,
    End: link.parentElement?.lastElementChild,
  };
  if (!(event.key in targets) || event.altKey || event.metaKey) return;
  event.preventDefault();
  const target = targets[event.key];
  if (target instanceof HTMLElement) target.focus();
}
