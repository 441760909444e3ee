// The status line above every view. It shows the mesh's health and the displayed time, and warns if the data is
// stale.
import type { Frame } from "../../contract/resources/overview.js";
import type { Moment } from "../state/history.js";
import { formatClock, formatDuration } from "../pieces/age.js";
import { Figure } from "../pieces/figure.js";
import { StateMark } from "../pieces/state-mark.js";
import { lookAt } from "../state/playback.js";
import { hrefOf } from "../state/route.js";
import { freshness } from "../state/store.js";

export function TopLine({ moment }: { readonly moment: Moment | undefined }) {
  return (
    <header class="top-line">
      <a class="brand" href={hrefOf("mesh")}>
        taskmesh
      </a>
      {moment === undefined ? (
        <span class="verdict">
          {freshness.value.isConnected
            ? "Connecting to the gateway…"
            : "The gateway is not responding."}
        </span>
      ) : (
        <>
          <a class="verdict" href={hrefOf("health")} data-status={moment.frame.health.status}>
            <StateMark state={moment.frame.health.status}>{verdictOf(moment.frame)}</StateMark>
          </a>
          <dl class="pulse">
            <dt>leader</dt>
            <dd>{moment.frame.leaderId ?? "none"}</dd>
            <dt>term</dt>
            <dd>
              <Figure value={moment.frame.term} />
            </dd>
            <dt>completed</dt>
            <dd>
              <Figure value={moment.frame.rates.completedPerSecond} unit="/s" width={5} />
            </dd>
          </dl>
          <WhichMoment moment={moment} />
        </>
      )}
    </header>
  );
}

/** "Healthy", or the first problem and the number of others. */
export function verdictOf({ health }: Frame): string {
  const [first, ...others] = health.reasons;
  if (first === undefined) return health.status === "healthy" ? "Healthy" : health.status;
  return others.length === 0 ? first.message : `${first.message}, and ${others.length} more`;
}

function WhichMoment({ moment }: { readonly moment: Moment }) {
  const { isConnected, silentForMs } = freshness.value;
  if (moment.isPast) {
    return (
      <button type="button" class="when past" onClick={() => lookAt(null)}>
        as of {formatClock(moment.nowMs)} · back to now
      </button>
    );
  }
  if (silentForMs !== null || !isConnected) {
    const since = formatDuration(moment.nowMs - moment.frame.atMs);
    return (
      <span class="when old" role="status">
        stale: last updated {since} ago, reconnecting
      </span>
    );
  }
  return <span class="when live">live</span>;
}
