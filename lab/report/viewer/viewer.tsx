// The trace page's script. It steps through a failed run, and shows every node's state at the selected step.
import { type JSX, render } from "preact";
import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import type { LogView, NodeView } from "../../check/verdict.js";
import type { PageData, PageStep } from "../page-data.js";
import { stepText, timeText } from "../step-text.js";

const LANE_WIDTH = 24;
const data = JSON.parse(document.getElementById("trace")?.textContent ?? "") as PageData;
const lanes = [...new Set(data.views.map(({ id }) => id))];
const laneX = (id: string): number => (lanes.indexOf(id) + 0.5) * LANE_WIDTH;

function Viewer(): JSX.Element {
  const [showsAll, setShowsAll] = useState(false);
  const [selected, select] = useState(data.steps.findIndex(({ isKey }) => isKey));
  const shown = useMemo(
    () =>
      data.steps.flatMap((step, at) =>
        showsAll || step.isKey ? [{ at, row: <Row step={step} /> }] : [],
      ),
    [showsAll],
  );
  // The last step is a key step, so there is always a match.
  const position = shown.findIndex(({ at }) => at >= selected);
  const current = shown[position]?.at ?? 0;
  const moveTo = (target: number): void => select(shown[target]?.at ?? current);
  useLayoutEffect(() => {
    document.querySelector("[aria-current=step]")?.scrollIntoView({ block: "nearest" });
    document.onkeydown = (event) => {
      const target = {
        ArrowLeft: position - 1,
        ArrowRight: position + 1,
        Home: 0,
        End: shown.length - 1,
      }[event.key];
      // A focused log scrolls with these keys.
      if (
        target === undefined ||
        event.altKey ||
        event.metaKey ||
        document.activeElement?.matches(".nodes") === true
      )
        return;
      event.preventDefault();
      moveTo(target);
    };
  });
  const step = data.steps[current];
  return (
    <>
      <header>
        <h1>
          {data.exercise} failed: {data.property.name}
        </h1>
        <p class="quiet">{data.property.meaning}</p>
        <p class="violation">{data.detail}</p>
      </header>
      <nav aria-label="Stepping">
        <button aria-disabled={position === 0} onClick={() => moveTo(position - 1)}>
          ← Previous
        </button>
        <button aria-disabled={position === shown.length - 1} onClick={() => moveTo(position + 1)}>
          Next →
        </button>
        <output>
          {position + 1} of {shown.length}
        </output>
        <label>
          <input type="checkbox" checked={showsAll} onChange={() => setShowsAll(!showsAll)} /> All
          steps
        </label>
        {showsAll && data.omittedSteps > 0 && (
          <span class="quiet">{data.omittedSteps} early steps are omitted.</span>
        )}
      </nav>
      <main>
        {step && <Nodes step={step} />}
        <section class="steps" aria-label="Steps" tabIndex={0}>
          <div class="lane-names" aria-hidden="true">
            {lanes.map((id) => (
              <span key={id} title={id} style={{ width: `${LANE_WIDTH}px` }}>
                {id.slice(0, 3)}
              </span>
            ))}
          </div>
          <ol>
            {shown.map(({ at, row }) => (
              <li key={at} aria-current={at === current && "step"} onClick={() => select(at)}>
                {row}
              </li>
            ))}
          </ol>
        </section>
      </main>
    </>
  );
}

/** One line of a sequence diagram, and its text. */
function Row({ step }: { readonly step: PageStep }): JSX.Element {
  const { kind, node, from } = step;
  const x = laneX(node);
  const back = from !== undefined && laneX(from) < x ? -6 : 6;
  return (
    <>
      <span class={`lanes ${kind}`} style={{ backgroundSize: `${LANE_WIDTH}px` }}>
        <svg width={lanes.length * LANE_WIDTH} height="24" aria-hidden="true">
          {from !== undefined && (
            <path d={`M${laneX(from)} 12H${x}m${back} -4l${-back} 4l${back} 4`} />
          )}
          {from === undefined && node !== "" && <circle cx={x} cy="12" r="3" />}
        </svg>
      </span>
      <span class="time">{timeText(step)}</span>
      <span class={`text ${kind}`}>{stepText(step)}</span>
    </>
  );
}

function Nodes({ step }: { readonly step: PageStep }): JSX.Element {
  const views = step.views.flatMap((at) => data.views[at] ?? []);
  // Brings the entry that the step names into view, or else the node's last entry.
  useLayoutEffect(() => {
    const index = /(?:index|entry) (\d+)/.exec(step.text)?.[1] ?? "";
    const entry =
      document.querySelector(`.active [value="${index}"]`) ??
      document.querySelector(".active li:last-child");
    entry?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [step]);
  const firstIndex = Math.min(...views.map(({ log }) => log?.firstIndex ?? Infinity));
  return (
    <section class="nodes" aria-label="Nodes" tabIndex={0}>
      {views.map((view) => (
        <div key={view.id} class={view.id === step.node ? "node active" : "node"}>
          <Summary view={view} />
          {view.log && <Log log={view.log} from={Math.max(1, firstIndex - 1)} />}
        </div>
      ))}
      {firstIndex < Infinity && (
        <p class="quiet">
          Logs are as saved on disk. A check mark means that the node has applied the entry.
        </p>
      )}
    </section>
  );
}

function Summary({
  view: { id, condition, state, cutFrom = [] },
}: {
  readonly view: NodeView;
}): JSX.Element {
  return (
    <p>
      <b>{id}</b> {condition !== "up" && <span class="violation">{condition} </span>}
      {state} {cutFrom.length > 0 && <span class="fault">(cannot reach {cutFrom.join(", ")})</span>}
    </p>
  );
}

/** All logs start at `from`, so that equal indexes line up. */
function Log({ log, from }: { readonly log: LogView; readonly from: number }): JSX.Element {
  const indexes = Array.from(
    { length: log.firstIndex + log.entries.length - from },
    (_, offset) => from + offset,
  );
  if (indexes.length === 0) return <p class="entries quiet">empty log</p>;
  return (
    <ol class="entries">
      {indexes.map((index) => {
        const entry = log.entries[index - log.firstIndex];
        const isApplied = index <= log.appliedIndex;
        return (
          <li key={index} value={index} class={isApplied ? "applied" : ""}>
            {index}
            {entry && `: term ${entry.term}`}
            <br />
            {entry === undefined ? "snapshot" : (entry.command ?? "no-op")} {isApplied && "✓"}
          </li>
        );
      })}
    </ol>
  );
}

render(<Viewer />, document.body);
