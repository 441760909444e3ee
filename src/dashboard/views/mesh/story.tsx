// The event list, newest first. Each event links to its time and to an explanation.
import type { Happening } from "../../../contract/resources/overview.js";
import type { Moment } from "../../state/history.js";
import { formatClock } from "../../pieces/age.js";
import { Empty } from "../../pieces/empty.js";
import { lookAt } from "../../state/playback.js";
import { currentRoute, hrefOf } from "../../state/route.js";
import { hasPage, LEARN } from "./concept.js";

/** The maximum number of events listed. The user steps back in time to see older ones. */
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

/** A link to the page that explains the concept. */
export function Explained({ concept, section = null }: ExplainedProps) {
  const words = [concept?.replaceAll(/(?<!pre)-/g, " "), section].filter(Boolean).join(", ");
  if (words === "") return null;
  if (concept === null || !hasPage(concept)) return <span class="explained"> ({words})</span>;
  return (
    <>
      {" "}
      <a class="explained" href={hrefOf("mesh", currentRoute().id, { [LEARN]: concept })}>
        (Learn: {words})
      </a>
    </>
  );
}

// Collapses repeated events. For example, a partitioned node requests votes every few seconds.

export interface Told {
  readonly happening: Happening;
  /** How often it occurred since the last different kind of event. */
  readonly times: number;
}

/** These events repeat in rounds. Any other event ends a round. */
const REPEATED: ReadonlySet<string> = new Set(["pre-vote", "vote", "lease-lost", "lease-gained"]);

/** Returns at most `max` events, newest first. */
function folded(happenings: readonly Happening[], max: number): readonly Told[] {
  const told: Told[] = [];
  let round = new Map<string, number>();
  for (let at = happenings.length - 1; at >= 0 && told.length < max; at -= 1) {
    const happening = happenings[at];
    if (happening === undefined) break;
    if (!REPEATED.has(happening.kind)) round = new Map();
    const words = happening.text.replace(/\d+ ms/, "");
    const place = round.get(words);
    const before = place === undefined ? undefined : told[place];
    if (place !== undefined && before !== undefined) {
      told[place] = { ...before, times: before.times + 1 };
    } else {
      round.set(words, told.length);
      told.push({ happening, times: 1 });
    }
  }
  return told;
}
