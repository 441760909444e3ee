// The event list, newest first. Each event links to its time and to an explanation.
import type { OverviewEvent } from "../../../contract/resources/overview.js";
import type { Snapshot } from "../../state/history.js";
import { formatClock } from "../../components/age.js";
import { Empty } from "../../components/empty.js";
import { seekTo } from "../../state/playback.js";
import { currentRoute, hrefOf } from "../../state/route.js";
import { hasPage, LEARN_PARAM } from "./concept.js";
import { Button } from "../../components/button.js";

/** The maximum number of events listed. The user steps back in time to see older ones. */
const MAX_SHOWN = 60;

export function EventList({ snapshot }: { readonly snapshot: Snapshot }) {
  const shown = collapseRepeats(snapshot.happenings, MAX_SHOWN);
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
          {shown.map(({ event: { id, atMs, text, concept, section }, count }, at) => (
            <li key={id} aria-current={snapshot.isPast && at === 0 ? "step" : undefined}>
              <Button class="quiet" onClick={() => seekTo(atMs)} title="Show this moment">
                <time dateTime={new Date(atMs).toISOString()}>{formatClock(atMs)}</time>
              </Button>
              <p>
                {text}
                {count === 1 ? null : <span class="explained"> {count}×</span>}
                <ConceptLink concept={concept} section={section} />
              </p>
            </li>
          ))}
        </ol>
      )}
    </section>
  );
}

interface ConceptLinkProps {
  readonly concept: string | null;
  readonly section?: string | null;
}

/** A link to the page that explains the concept. */
export function ConceptLink({ concept, section = null }: ConceptLinkProps) {
  const label = [concept?.replaceAll(/(?<!pre)-/g, " "), section].filter(Boolean).join(", ");
  if (label === "") return null;
  if (concept === null || !hasPage(concept)) return <span class="explained"> ({label})</span>;
  return (
    <>
      {" "}
      <a class="explained" href={hrefOf("mesh", currentRoute().id, { [LEARN_PARAM]: concept })}>
        (Learn: {label})
      </a>
    </>
  );
}

// Collapses repeated events. For example, a partitioned node requests votes every few seconds.

export interface CollapsedEvent {
  readonly event: OverviewEvent;
  /** How often it occurred since the last different kind of event. */
  count: number;
}

/** These events repeat in rounds. Any other event ends a round. */
const REPEATING_KINDS: ReadonlySet<string> = new Set([
  "pre-vote",
  "vote",
  "lease-lost",
  "lease-gained",
]);

/** Returns at most `max` events, newest first. */
function collapseRepeats(events: readonly OverviewEvent[], max: number): readonly CollapsedEvent[] {
  const collapsed: CollapsedEvent[] = [];
  const round = new Map<string, CollapsedEvent>();
  for (const event of events.toReversed()) {
    if (collapsed.length === max) break;
    if (!REPEATING_KINDS.has(event.kind)) round.clear();
    const label = event.text.replace(/\d+ ms/, "");
    const entry = round.get(label) ?? { event, count: 0 };
    if (entry.count === 0) collapsed.push(entry);
    entry.count += 1;
    round.set(label, entry);
  }
  return collapsed;
}
