// A bar above every view that lists the active injected faults, with a button that heals them all.
import type { Frame, FrameLink } from "../../contract/resources/overview.js";
import type { Snapshot } from "../state/history.js";
import { runAndNotify } from "../components/confirm.js";
import { call } from "../state/calls.js";
import { canDo } from "../state/session.js";

export function ChaosBar({ snapshot }: { readonly snapshot: Snapshot }) {
  const { frame } = snapshot;
  const faults = faultsOf(frame);
  if (faults.length === 0) return null;
  const [first = "", second, ...others] = faults;
  const more = others.length === 0 ? "" : `, and ${others.length} more`;
  return (
    <div class="chaos" role="region" aria-label="Injected faults">
      <p>
        Injected: {first}
        {second === undefined ? "" : `, ${second}`}
        {more}
      </p>
      {canDo(snapshot, "admin") ? (
        <button
          type="button"
          onClick={() => void runAndNotify(call("DELETE", "chaos"), () => "All faults removed.")}
        >
          Heal all
        </button>
      ) : null}
    </div>
  );
}

function faultsOf({ nodes, links }: Frame): readonly string[] {
  const impaired = links.filter((link) => link.impaired !== null);
  const isBidirectional = (link: FrameLink): boolean =>
    impaired.some(({ from, to }) => from === link.to && to === link.from);
  const linkFaults = impaired.flatMap((link) => {
    const bidirectional = isBidirectional(link);
    if (bidirectional && link.from > link.to) return [];
    const faultName = link.impaired?.cut === true ? "cut" : "impaired";
    return [`${link.from} ${bidirectional ? "–" : "→"} ${link.to} ${faultName}`];
  });
  const nodeFaults = nodes
    .filter(({ state }) => state === "frozen" || state === "stopped")
    .map(({ id, state }) => `${id} ${state}`);
  return [...nodeFaults, ...linkFaults];
}
