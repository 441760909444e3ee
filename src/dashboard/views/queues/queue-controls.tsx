// Shows and edits a queue's concurrency, rate limit, weight and retention.
import { useSignal } from "@preact/signals";
import { retentionText } from "../../../contract/option-text.js";
import { DEFAULT_WORKER_WAIT_MS, type QueueJson } from "../../../contract/resources/queue.js";
import type { Snapshot } from "../../state/history.js";
import { ActionButton } from "../../components/action.js";
import { Fact, Facts } from "../../components/facts.js";
import { formatNumber } from "../../components/figure.js";
import { useScrollIntoView } from "../../components/hooks.js";
import { canDo } from "../../state/session.js";
import { parseDurationField, fieldText } from "../form-fields.js";
import { PauseState, rateText } from "../limit-facts.js";
import {
  Field,
  type FieldProps,
  LimitFields,
  LimitsForm,
  limitsOf,
  numberOf,
} from "../limits-form.js";
import { isEmpty, pauseOrResume, queuePath, removeQueue } from "./queue.js";
import { formatExactDuration } from "../../../contract/input/duration.js";
import { Button } from "../../components/button.js";
import { QueueRetention } from "./queue-retention.js";

const WORKER_WAIT_LABEL = "Report a missing worker after";

export interface QueueControlsProps {
  readonly queue: QueueJson;
  readonly snapshot: Snapshot;
}

export function QueueControls({ queue, snapshot }: QueueControlsProps) {
  const isEditing = useSignal(false);
  const sectionRef = useScrollIntoView(queue.name);
  const canAct = canDo(snapshot, "operate", queue.name);
  if (canAct && isEditing.value) {
    return <QueueForm queue={queue} onClose={() => (isEditing.value = false)} />;
  }
  const { concurrency, rate, weight, perKey } = queue;
  return (
    <section class="controls" aria-label="Settings" ref={sectionRef}>
      <Facts>
        <Fact name="State">
          <PauseState isPaused={queue.paused} />
        </Fact>
        <Fact name="Concurrency">
          {concurrency === null ? "no limit" : formatNumber(concurrency)}
        </Fact>
        <Fact name="Rate limit">{rate === null ? "no limit" : rateText(rate)}</Fact>
        <Fact name="Weight">{formatNumber(weight)}</Fact>
        <Fact name="Per key">{perKey === null ? "no limit" : perKeyText(perKey)}</Fact>
        <Fact name="Missing worker">
          reported after {formatExactDuration(queue.workerWaitMs ?? DEFAULT_WORKER_WAIT_MS)}
        </Fact>
        <Fact name="Retention">
          <QueueRetention queue={queue} />
        </Fact>
      </Facts>
      {canAct ? (
        <div class="buttons">
          <ActionButton run={pauseOrResume(queue)}>
            {queue.paused ? "Resume" : "Pause"}
          </ActionButton>
          <Button onClick={() => (isEditing.value = true)}>Change limits</Button>
          {isEmpty(queue) ? <ActionButton run={removeQueue(queue)}>Remove</ActionButton> : null}
        </div>
      ) : null}
    </section>
  );
}

function perKeyText({ concurrency, rate, ordered }: NonNullable<QueueJson["perKey"]>): string {
  const parts: string[] = [];
  if (ordered) parts.push("one at a time, in order");
  else if (concurrency !== null) parts.push(`${formatNumber(concurrency)} at a time`);
  if (rate !== null) parts.push(rateText(rate));
  return parts.join("; ");
}

interface QueueFormProps {
  readonly queue: QueueJson;
  readonly onClose: () => void;
}

function QueueForm({ queue, onClose }: QueueFormProps) {
  const { name, rate, weight, perKey } = queue;
  const bodyOf = (fields: FormData): object => changeOf(fields, queue);
  return (
    <LimitsForm name={name} label="Limits" path={queuePath(name)} bodyOf={bodyOf} onClose={onClose}>
      <fieldset class="controls">
        <legend>Whole queue</legend>
        <LimitFields limits={queue} />
        <label>
          <input
            type="checkbox"
            name="rate.fixedWindow"
            defaultChecked={rate?.fixedWindow ?? false}
          />{" "}
          Fixed window
        </label>
        <Field label="Weight" name="weight" value={weight} hint="1" />
        <DurationField
          label={WORKER_WAIT_LABEL}
          name="workerWaitMs"
          value={queue.workerWaitMs}
          hint={formatExactDuration(DEFAULT_WORKER_WAIT_MS)}
        />
      </fieldset>
      <fieldset class="controls">
        <legend>Per key</legend>
        <LimitFields limits={perKey} prefix="perKey." />
        <label>
          <input type="checkbox" name="perKey.ordered" defaultChecked={perKey?.ordered ?? false} />{" "}
          One at a time, in order
        </label>
      </fieldset>
      <RetentionFields retention={queue.retention} />
    </LimitsForm>
  );
}

const RETENTION_STATUSES = [
  { status: "completed", title: "Completed" },
  { status: "dead", title: "Dead or cancelled" },
] as const;

function RetentionFields({ retention }: { readonly retention: QueueJson["retention"] }) {
  return (
    <fieldset class="controls">
      <legend>Retention of tasks submitted from now on</legend>
      {RETENTION_STATUSES.map(({ status, title }) => (
        <div key={status} class="buttons" role="group" aria-label={title}>
          <DurationField
            label={`${title}: keep for`}
            name={`${status}Ms`}
            value={retention?.[`${status}Ms`]}
            hint="1h, 30d"
          />
          <Field
            label="at most"
            name={`${status}Count`}
            value={retention?.[`${status}Count`]}
            hint="no limit"
            min="0"
          />
        </div>
      ))}
    </fieldset>
  );
}

function DurationField({ label, name, value = null, hint }: FieldProps) {
  const text = value === null ? "" : formatExactDuration(value);
  return (
    <label>
      {label} <input name={name} defaultValue={text} placeholder={hint} autocomplete="off" />
    </label>
  );
}

/** Builds the body of `PUT /queues/{name}`. */
function changeOf(fields: FormData, { retention: storedRetention }: QueueJson): object {
  const durationOf = (name: string, label: string): number | null => {
    const text = fieldText(fields, name);
    return text === "" ? null : parseDurationField(`“${label}”`, text);
  };
  const [completedMs, deadMs] = RETENTION_STATUSES.map(({ status, title }) =>
    durationOf(`${status}Ms`, `${title}: keep for`),
  );
  const retention = {
    completedMs,
    deadMs,
    completedCount: numberOf(fields, "completedCount"),
    deadCount: numberOf(fields, "deadCount"),
  };
  return {
    // Omitting an unchanged retention keeps it.
    retention: retentionText(retention) === retentionText(storedRetention) ? undefined : retention,
    ...limitsOf(fields),
    workerWaitMs: durationOf("workerWaitMs", WORKER_WAIT_LABEL),
    weight: numberOf(fields, "weight"),
    perKey: { ...limitsOf(fields, "perKey."), ordered: fields.has("perKey.ordered") },
  };
}
