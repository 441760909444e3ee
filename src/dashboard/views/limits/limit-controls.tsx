// Shows, creates, edits, unblocks and deletes a named limit.
import { useSignal } from "@preact/signals";
import type { NamedLimitJson } from "../../../contract/resources/limit.js";
import { type Action, ActionButton } from "../../components/action.js";
import { formatClock } from "../../components/age.js";
import { Button } from "../../components/button.js";
import { Fact, Facts } from "../../components/facts.js";
import { formatNumber } from "../../components/figure.js";
import { useScrollIntoView } from "../../components/hooks.js";
import { StateMark } from "../../components/state-mark.js";
import type { Snapshot } from "../../state/history.js";
import { goTo } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { rateText, runningText } from "../limit-facts.js";
import { LimitFields, LimitsForm, limitsOf } from "../limits-form.js";

export function LimitState({ limit }: { readonly limit: NamedLimitJson }) {
  return limit.blockedUntil === null ? <>open</> : <StateMark state="waiting">blocked</StateMark>;
}

/** What tasks have taken in the rate's last period. */
export function usedText({ used, rate }: NamedLimitJson): string {
  return rate === null ? "–" : `${formatNumber(used)} (${Math.round((100 * used) / rate.count)}%)`;
}

interface LimitControlsProps {
  readonly name: string;
  /** Undefined if it does not exist. */
  readonly limit: NamedLimitJson | undefined;
  readonly snapshot: Snapshot;
}

export function LimitControls({ name, limit, snapshot }: LimitControlsProps) {
  const isEditing = useSignal(false);
  const sectionRef = useScrollIntoView(name);
  // A token's scope lists named limits like queues.
  const canAct = canDo(snapshot, "operate", name);
  const path = `limits/${encodeURIComponent(name)}`;
  const unblock: Action = async ({ send }) => {
    await send("POST", `${path}/block`, { forMs: 0 });
    return `Unblocked ${name}.`;
  };
  const remove: Action = async ({ confirm, send }) => {
    const consequence =
      "Waiting tasks start without this limit, and new tasks that use it are rejected.";
    await confirm({ title: `Delete ${name}?`, consequence, action: `Delete ${name}` });
    await send("DELETE", path);
    goTo("limits");
    return `Deleted ${name}.`;
  };
  return (
    <section aria-label={`Limit ${name}`} ref={sectionRef}>
      <h3>{name}</h3>
      {canAct && isEditing.value ? (
        <LimitsForm
          name={name}
          path={path}
          bodyOf={limitsOf}
          onClose={() => (isEditing.value = false)}
        >
          <LimitFields limits={limit} />
        </LimitsForm>
      ) : (
        <div class="controls">
          {limit === undefined ? <p>This limit does not exist.</p> : <LimitFacts limit={limit} />}
          {canAct ? (
            <div class="buttons">
              {limit?.blockedUntil && <ActionButton run={unblock}>Unblock</ActionButton>}
              <Button onClick={() => (isEditing.value = true)}>
                {limit ? "Change limits" : "Create"}
              </Button>
              {limit && <ActionButton run={remove}>Delete</ActionButton>}
            </div>
          ) : null}
        </div>
      )}
    </section>
  );
}

function LimitFacts({ limit }: { readonly limit: NamedLimitJson }) {
  const { blockedUntil, rate } = limit;
  return (
    <Facts>
      <Fact name="State">
        <LimitState limit={limit} />
        {blockedUntil && ` until ${formatClock(Date.parse(blockedUntil))}`}
      </Fact>
      <Fact name="Running">{runningText(limit)}</Fact>
      <Fact name="Rate limit">{rate === null ? "no limit" : rateText(rate)}</Fact>
      {rate && <Fact name="Used in a period">{usedText(limit)}</Fact>}
    </Facts>
  );
}
