// What happened, in sentences, the newest first; each leads to its moment and to what explains it.
import { formatClock } from "../../pieces/age.js";
import { Empty } from "../../pieces/empty.js";
import type { Moment } from "../../state/frame.js";
import { lookAt } from "../../state/playback.js";
import { currentRoute, hrefOf } from "../../state/route.js";
import { hasPage, LEARN } from "./concept.js";
import { folded } from "./folded.js";

/** Older ones are reached by stepping back. */
const MAX_SHOWN = 60;

export function Story({ moment }: { readonly moment: Moment }) {
  const shown = folded(moment.happenings, MAX_SHOWN);
  return (
    <section class="story" aria-labelledby="story">
      <h2 id="story">Events</h2>
      {shown.length === 0 ? (
        <Empty>
          No events in the last ten minutes. Elections, cut links and lost nodes appear here.
          Transfer leadership to another node to see one.
        </Empty>
      ) : (
        <ol>
          {shown.map(({ happening: { id, atMs, text, concept, section }, times }, at) => (
            <li key={id} aria-current={moment.isPast && at === 0 ? "step" : undefined}>
              <button
                type="button"
                class="quiet"
                onClick={() => lookAt(atMs)}
                title="Show this moment"
              >
                <time dateTime={new Date(atMs).toISOString()}>{formatClock(atMs)}</time>
              </button>
              <p>
                {text}
                {times === 1 ? null : <span class="explained"> {times}×</span>}
                <Explained concept={concept} section={section} />
              </p>
            </li>
          ))}
        </ol>
      )}
    </section>
  );
}

interface ExplainedProps {
  readonly concept: string | null;
  readonly section?: string | null;
}

/** A link to the page that explains it. */
export function Explained({ concept, section = null }: ExplainedProps) {
  const words = [concept?.replaceAll(/(?<!pre)-/g, " "), section].filter(Boolean).join(", ");
  if (words === "") return null;
  if (concept === null || !hasPage(concept)) return <span class="explained"> {words}</span>;
  return (
    <>
      {" "}
      <a class="explained" href={hrefOf("mesh", currentRoute().id, { [LEARN]: concept })}>
        {words}
      </a>
    </>
  );
}
