// Shows and changes the settings of one concurrency key, for all queues together and in single queues.
import { useSignal } from "@preact/signals";
import type { KeyRow } from "../../../contract/presentation.js";
import type { KeyJson, KeyRemovalJson } from "../../../contract/resources/limit.js";
import { type Action, ActionButton } from "../../components/action.js";
import { Button } from "../../components/button.js";
import { Empty } from "../../components/empty.js";
import { Fact, Facts } from "../../components/facts.js";
import { formatNumber } from "../../components/figure.js";
import { useScrollIntoView } from "../../components/hooks.js";
import type { Snapshot } from "../../state/history.js";
import { useResponse } from "../../state/responses.js";
import { goTo, hrefOf } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { fieldText } from "../form-fields.js";
import { PauseState, rateText, runningText } from "../limit-facts.js";
import { Field, LimitFields, LimitsForm, limitsOf, numberOf } from "../limits-form.js";

const keyPath = (key: string): string => `keys/${encodeURIComponent(key)}`;

export function KeyControls({
  name,
  snapshot,
}: {
  readonly name: string;
  readonly snapshot: Snapshot;
}) {
  const { data, problem } = useResponse<KeyJson>(keyPath(name));
  const isAdding = useSignal(false);
  const sectionRef = useScrollIntoView(`${name} ${data === undefined}`);
  if (data === undefined) return problem === null ? null : <Empty>{problem}</Empty>;
  const rows = [{ ...data, queue: null }, ...data.queues.map((one) => ({ ...one, key: name }))];
  return (
    <section aria-label={`Key ${name}`} ref={sectionRef}>
      <div class="heading">
        <h3>{name}</h3>
        <a href={hrefOf("tasks", null, { concurrencyKey: name })}>list its tasks</a>
      </div>
      {rows.map((row) => (
        <KeySettings key={row.queue} row={row} snapshot={snapshot} />
      ))}
      {!canDo(snapshot, "operate") ? null : isAdding.value ? (
        <KeyForm name={name} onClose={() => (isAdding.value = false)} />
      ) : (
        <div class="controls buttons">
          <Button onClick={() => (isAdding.value = true)}>Limit in another queue</Button>
          <ActionButton run={remove(name)}>Remove the key</ActionButton>
        </div>
      )}
    </section>
  );
}

function KeySettings({ row, snapshot }: { readonly row: KeyRow; readonly snapshot: Snapshot }) {
  const { key, queue, paused, rate, weight } = row;
  const isEditing = useSignal(false);
  const canAct = canDo(snapshot, "operate", queue ?? undefined);
  if (canAct && isEditing.value)
    return <KeyForm name={key} row={row} onClose={() => (isEditing.value = false)} />;
  return (
    <div class="controls" role="group" aria-label={queue ?? "All queues"}>
      <Facts>
        <Fact name="Queue">{queue ?? "all queues together"}</Fact>
        <Fact name="State">
          <PauseState isPaused={paused} />
        </Fact>
        <Fact name="Running">{runningText(row)}</Fact>
        {rate && <Fact name="Rate limit">{rateText(rate)}</Fact>}
        {weight && <Fact name="Weight">{formatNumber(weight)}</Fact>}
      </Facts>
      {canAct ? (
        <div class="buttons">
          <ActionButton run={pauseOrResume(row)}>{paused ? "Resume" : "Pause"}</ActionButton>
          <Button onClick={() => (isEditing.value = true)}>Change limits</Button>
        </div>
      ) : null}
    </div>
  );
}

interface KeyFormProps {
  readonly name: string;
  /** Without it, the form asks for a queue. */
  readonly row?: KeyRow;
  readonly onClose: () => void;
}

function KeyForm({ name, row, onClose }: KeyFormProps) {
  const bodyOf = (fields: FormData): object => ({
    queue: row === undefined ? fieldText(fields, "queue") : row.queue,
    ...limitsOf(fields),
    weight: numberOf(fields, "weight"),
  });
  return (
    <LimitsForm name={name} path={keyPath(name)} bodyOf={bodyOf} onClose={onClose}>
      <LimitFields limits={row} />
      <Field label="Weight" name="weight" value={row?.weight} hint="1" />
      {row === undefined ? (
        <label>
          Queue <input name="queue" required autocomplete="off" />
        </label>
      ) : (
        <span class="aside">in {row.queue ?? "all queues together"}</span>
      )}
    </LimitsForm>
  );
}

function pauseOrResume({ key, queue, paused }: KeyRow): Action {
  const subject = queue === null ? key : `${key} in ${queue}`;
  return async ({ confirm, send }) => {
    const consequence =
      "None of its tasks start until you resume it. Submissions are still accepted, and running tasks continue.";
    if (!paused) await confirm({ title: `Pause ${subject}?`, consequence, action: `Pause ${key}` });
    await send(
      "POST",
      `${keyPath(key)}/${paused ? "resume" : "pause"}${queue === null ? "" : `?queue=${queue}`}`,
    );
    return paused ? `Resumed ${subject}.` : `${subject} is paused.`;
  };
}

function remove(key: string): Action {
  return async ({ confirm, send }) => {
    const consequence =
      "This cancels its unfinished tasks, and deletes its tasks, schedules and settings in every queue. It cannot be undone.";
    await confirm({ title: `Remove ${key}?`, consequence, action: `Remove ${key}` });
    const { tasks, schedules } = await send<KeyRemovalJson>("DELETE", keyPath(key));
    goTo("limits");
    return `Removed ${key}. Tasks deleted: ${formatNumber(tasks)}. Schedules deleted: ${formatNumber(schedules)}.`;
  };
}
