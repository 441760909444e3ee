// Whether the mesh is well: each reason why not, what it means and what to do, and below it what was looked at.
import { Copyable } from "../../pieces/copyable.js";
import { StateMark } from "../../pieces/state-mark.js";
import type { Frame, Moment } from "../../state/frame.js";
import { Checks } from "./checks.js";
import "./health.css";
import { remedyOf } from "./remedies.js";

const VERDICTS: Readonly<Record<Frame["health"]["status"], string>> = {
  healthy: "Healthy",
  degraded: "Degraded: tasks are accepted, but something needs attention",
  unhealthy: "Unhealthy: tasks cannot be submitted",
};

export function HealthView({ moment }: { readonly moment: Moment }) {
  const { health } = moment.frame;
  return (
    <section class="view health">
      <h1>{VERDICTS[health.status]}</h1>
      {health.reasons.length === 0 ? null : (
        <ol class="reasons">
          {health.reasons.map((reason) => (
            <Reason key={reason.code + reason.message} {...reason} />
          ))}
        </ol>
      )}
      <Checks frame={moment.frame} />
    </section>
  );
}

function Reason({ code, message }: Frame["health"]["reasons"][number]) {
  const remedy = remedyOf(code);
  return (
    <li>
      <h2>
        <StateMark state="failed">{message}</StateMark>
      </h2>
      {remedy === undefined ? null : (
        <>
          <p>{remedy.means}</p>
          <p>{remedy.remedy}</p>
          {remedy.command === undefined ? null : (
            <p class="command">
              <Copyable text={remedy.command} />
            </p>
          )}
        </>
      )}
    </li>
  );
}
