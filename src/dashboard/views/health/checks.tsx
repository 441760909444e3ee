// Shows each health check with its figures, even when healthy, so that the user can see the margin.
import type { ComponentChildren } from "preact";
import type { Frame } from "../../../contract/resources/overview.js";
import { Figure } from "../../pieces/figure.js";
import { StateMark } from "../../pieces/state-mark.js";
import { hrefOf } from "../../state/route.js";

/** Log time ignores a clock that differs from the others by more than this. */
const CLOCK_MS = 60_000;
/** A lag of fewer entries is normal. */
const REDIS_BEHIND = 10_000;

interface Check {
  readonly name: string;
  readonly isWell: boolean;
  readonly says: ComponentChildren;
}

export function Checks({ frame }: { readonly frame: Frame }) {
  return (
    <table class="checks">
      <caption class="unseen">Checks</caption>
      <tbody>
        {[
          leader(frame),
          voters(frame),
          workers(frame),
          redis(frame),
          clocks(frame),
          stalls(frame),
        ].map(({ name, isWell, says }) => (
          <tr key={name}>
            <th scope="row">{name}</th>
            <td>
              <StateMark state={isWell ? "healthy" : "degraded"}>
                {isWell ? "OK" : "warning"}
              </StateMark>
            </td>
            <td>{says}</td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}

function leader({ leaderId, term }: Frame): Check {
  const says =
    leaderId === null ? (
      `none in term ${term}`
    ) : (
      <>
        <a href={hrefOf("mesh", leaderId)}>{leaderId}</a> in term <Figure value={term} />
      </>
    );
  return { name: "Leader", isWell: leaderId !== null, says };
}

function voters({ nodes }: Frame): Check {
  const all = nodes.filter(({ role }) => role !== "learner");
  const heard = all.filter(
    ({ silentForMs, state }) => silentForMs === null && state !== "lost",
  ).length;
  const spare = heard - Math.floor(all.length / 2) - 1;
  const says =
    spare < 0
      ? `${heard} of ${all.length} reachable: no majority`
      : `${heard} of ${all.length} reachable: ${spare === 0 ? "none" : spare} can fail without an outage`;
  return { name: "Voters", isWell: heard === all.length, says };
}

function workers({ nodes }: Frame): Check {
  const active = nodes.filter(({ state }) => state === "active");
  const sum = (pick: (node: (typeof active)[number]) => number): number =>
    active.reduce((total, node) => total + pick(node), 0);
  const says = (
    <>
      {active.length} {active.length === 1 ? "node accepts" : "nodes accept"} tasks;{" "}
      <Figure value={sum(({ running }) => running)} /> of{" "}
      <Figure value={sum(({ concurrency }) => concurrency)} /> slots are in use
    </>
  );
  return { name: "Workers", isWell: active.length > 0, says };
}

function redis({ redis: { connected, appliedIndex, error }, nodes }: Frame): Check {
  const behind =
    appliedIndex === null
      ? null
      : Math.max(0, ...nodes.map(({ log }) => log.applied)) - Math.max(0, appliedIndex);
  const says = connected ? (
    <>
      <Figure value={behind === null ? null : Math.max(0, behind)} /> entries behind the log
      {error === null ? "" : `: ${error}`}
    </>
  ) : (
    (error ?? "unreachable")
  );
  return {
    name: "Redis",
    isWell: connected && error === null && (behind ?? 0) < REDIS_BEHIND,
    says,
  };
}

function clocks({ nodes }: Frame): Check {
  const ahead = nodes.map(({ id, clockAheadMs }) => ({ id, offMs: Math.abs(clockAheadMs ?? 0) }));
  const { id, offMs } = ahead.reduce((worst, one) => (one.offMs > worst.offMs ? one : worst), {
    id: "",
    offMs: 0,
  });
  const says =
    id === "" ? (
      "in sync"
    ) : (
      <>
        largest offset: <Figure value={offMs} unit="ms" /> on {id}
      </>
    );
  return { name: "Clocks", isWell: offMs < CLOCK_MS, says };
}

function stalls({ nodes }: Frame): Check {
  const stalled = nodes.filter((node) => node.stalls > 0);
  const says =
    stalled.length === 0
      ? "none"
      : stalled.map(({ id, stalls: times }) => `${id} ${times}×`).join(", ");
  return { name: "Stalls", isWell: true, says };
}
