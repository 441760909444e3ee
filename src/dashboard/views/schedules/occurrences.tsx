// When a schedule comes true next, by the very rule that the leader goes by.
import { formatDuration } from "../../pieces/age.js";
import { reasonOf } from "../../state/calls.js";
import { cronToStore, nextOccurrence } from "../../../queue/schedules/cron.js";
import { scheduleWarnings } from "../../../contract/input/cron-dialects.js";

const SHOWN = 5;

export interface OccurrencesProps {
  readonly cron: string;
  /** The current expression; undefined for a new schedule. */
  readonly storedCron: string | undefined;
  readonly timezone: string;
  readonly nowMs: number;
}

export function Occurrences({ cron, storedCron, timezone, nowMs }: OccurrencesProps) {
  const { times, problem } = timesOf(cron, storedCron, timezone, nowMs);
  if (problem !== null) return <p role="alert">{problem}</p>;
  if (times.length === 0) return <p>This expression never matches.</p>;
  const inZone = new Intl.DateTimeFormat("en-GB", {
    timeZone: timezone,
    weekday: "short",
    day: "numeric",
    month: "short",
    year: "numeric",
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
  });
  return (
    <>
      {scheduleWarnings(cronToStore(cron, storedCron), timezone).map((warning) => (
        <p key={warning} role="note">
          Warning: {warning}.
        </p>
      ))}
      <ol class="occurrences" aria-label="Next occurrences">
        {times.map((atMs) => (
          <li key={atMs}>
            <time class="figure" dateTime={new Date(atMs).toISOString()}>
              {inZone.format(atMs)}
            </time>
            <span class="aside">in {formatDuration(atMs - nowMs)}</span>
          </li>
        ))}
      </ol>
    </>
  );
}

function timesOf(
  cron: string,
  storedCron: string | undefined,
  timezone: string,
  nowMs: number,
): { readonly times: readonly number[]; readonly problem: string | null } {
  const times: number[] = [];
  try {
    for (let afterMs = nowMs; times.length < SHOWN;) {
      const atMs = nextOccurrence(cronToStore(cron, storedCron), timezone, afterMs);
      if (atMs === undefined) break;
      times.push(atMs);
      afterMs = atMs;
    }
    return { times, problem: null };
  } catch (error) {
    return { times, problem: reasonOf(error) };
  }
}
