// A schedule's next occurrences, computed by the same rules as on the leader.
import { formatDateTime, formatDuration } from "../../components/age.js";
import { reasonOf } from "../../state/calls.js";
import { occurrenceAfter, type Timing } from "../../../queue/schedules/timing.js";

const MAX_SHOWN = 5;
const WEEKDAY_FORMAT = new Intl.DateTimeFormat("en-GB", { weekday: "short" });

export interface Preview {
  readonly timing: Timing;
  /** Occurrences that the limit still allows; null without a limit. */
  readonly remaining: number | null;
  /** Occurrences from this time on are listed. */
  readonly fromMs: number;
}

export interface OccurrencesProps {
  /** May throw an error that describes invalid input. */
  readonly preview: () => Preview;
  readonly nowMs: number;
}

export function Occurrences({ preview, nowMs }: OccurrencesProps) {
  let times: readonly number[];
  try {
    times = upcomingOf(preview());
  } catch (error) {
    return <p role="alert">{reasonOf(error)}</p>;
  }
  if (times.length === 0) return <p>No runs are left.</p>;
  return (
    <ol class="occurrences" aria-label="Next occurrences">
      {times.map((atMs) => (
        <li key={atMs}>
          <time class="figure" dateTime={new Date(atMs).toISOString()}>
            {WEEKDAY_FORMAT.format(atMs)} {formatDateTime(atMs)}
          </time>
          <span class="aside">in {formatDuration(atMs - nowMs)}</span>
        </li>
      ))}
    </ol>
  );
}

function upcomingOf({ timing, remaining, fromMs }: Preview): number[] {
  const times: number[] = [];
  while (times.length < Math.min(MAX_SHOWN, remaining ?? MAX_SHOWN)) {
    const atMs = occurrenceAfter(timing, times.at(-1) ?? fromMs - 1);
    if (atMs === undefined) break;
    times.push(atMs);
  }
  return times;
}
