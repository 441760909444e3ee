// Lists a journal for an operator: its steps, waits and events, their failed tries and their finished undos.
import { partsOf, stringOf } from "../../../contract/input/json-parts.js";
import {
  type CallState,
  type Entry,
  isAddressable,
  stepNameOf,
} from "../../../contract/workflow/journal.js";
import {
  type ListTaskStepsResponse,
  type Step,
  type StepFailure,
  StepKind,
  StepStatus,
} from "../../../gen/mesh/v1/steps.js";
import {
  CallKind,
  CallStatus,
  FactType,
  type ReceivedEvent,
} from "../../../gen/mesh/v1/workflow.js";
import { unknownStepError } from "../../task/step-rules.js";
import { hasStopped } from "../records/run-state.js";
import { cursorAt, firstPage } from "./journal-pages.js";
import type { StoredJournal } from "./journal-reader.js";

const PAGE_ITEMS = 1_000;

/** Its value is a reference. */
type Item = { readonly atMs: number; readonly value: string } & (
  | { readonly step: Step; readonly entry?: undefined }
  | { readonly step?: undefined; readonly entry: Entry }
);

/**
 * @param fromStep previews a retry from that step
 * @throws QueueError "invalid_field" if the task lacks that step, RedisUnavailable
 */
export async function listSteps(
  stored: StoredJournal,
  offset: number,
  fromStep?: string,
): Promise<ListTaskStepsResponse> {
  const { journal, values, stoppedAt } = stored;
  const history = journal.history.map((entry) => ({ atMs: entry.atMs, value: entry.value, entry }));
  const items: Item[] = [...stepsOf(stored, fromStep), ...history].sort((a, b) => a.atMs - b.atMs);
  const page = firstPage(items.slice(offset), PAGE_ITEMS, ({ value }) => values.bytesOf(value));
  const valueOf = await values.load(page.map(({ value }) => value));
  const entries = page.flatMap(({ entry }) => entry ?? []);
  return {
    steps: page.flatMap(({ step, value }) =>
      step ? { ...step, value: valueOf(value) || undefined } : [],
    ),
    failures: entries.filter(hasFailed).map((entry) => failureOf(entry, valueOf(entry.value))),
    undone: entries
      .filter((entry) => !hasFailed(entry))
      .map(({ fact, fence, atMs }) => ({ name: fact.name, fence, atMs })),
    nextCursor: cursorAt(stored.length, offset + page.length, items.length),
    stoppedAt: stoppedAt && hasStopped(stored.state) ? stepNameOf(stoppedAt) : undefined,
    unopened: values.unopened,
  };
}

function stepsOf(stored: StoredJournal, fromStep: string | undefined): Item[] {
  const { id, journal, events } = stored;
  const from =
    fromStep === undefined
      ? undefined
      : (oldPositionOf(stored, fromStep) ?? journal.positionOf(fromStep));
  if (fromStep !== undefined && from === undefined) throw unknownStepError(id, fromStep);
  const unconsumed = new Map(events.map((event) => [event.slot, event]));
  // A wait for children has no name in a task without facts, so a retry could not start from it.
  const listed = journal.calls.filter(
    (call) => isListed(call) && (stored.hasFacts || call.kind !== CallKind.CHILDREN),
  );
  const calls = listed.map((call): Item => {
    const event = unconsumed.get(call.end?.fact.slot ?? oldSlotOf(stored, call, unconsumed));
    unconsumed.delete(event?.slot ?? "");
    const discarded = from === undefined ? undefined : call.position >= from;
    const step = { ...stepOf(call), ...oldOutcomeOf(stored, call, event), discarded };
    const result = call.status === CallStatus.COMPLETED ? call.end?.value : undefined;
    return { atMs: call.first.atMs, value: event?.value ?? result ?? "", step };
  });
  const received = Array.from(unconsumed.values(), ({ slot, value, atMs }): Item => {
    const step = {
      name: slot,
      kind: StepKind.EVENT,
      status: StepStatus.COMPLETED,
      attempt: 0,
      fence: 0,
    };
    const discarded = from === undefined ? undefined : false;
    return { atMs, value, step: { ...step, startedAtMs: atMs, finishedAtMs: atMs, discarded } };
  });
  return [...calls, ...received];
}

/** A list shows only in the names of its items' calls. */
function isListed(call: CallState): boolean {
  const hasState = call.status !== CallStatus.UNSPECIFIED || call.isUndone;
  return (
    hasState && call.kind !== CallKind.EACH && (isAddressable(call) || call.kind === CallKind.UNDO)
  );
}

function stepOf(call: CallState): Step {
  const { kind, start, end, wakeAtMs, reversal, key } = call;
  const { attempt, fence, atMs, fact } = end ?? start ?? call.first;
  return {
    name: stepNameOf(call),
    kind:
      kind === CallKind.SLEEP
        ? StepKind.SLEEP
        : kind === CallKind.EVENT
          ? StepKind.EVENT
          : StepKind.RUN,
    status: statusOf(call),
    attempt,
    fence,
    startedAtMs: start?.atMs ?? atMs - fact.durationMs,
    finishedAtMs: end?.atMs,
    wakeAtMs: isWait(call) || end === undefined ? wakeAtMs : undefined,
    reversal: reversal || undefined,
    idempotencyKey: key || undefined,
  };
}

function isWait({ kind }: CallState): boolean {
  return kind === CallKind.SLEEP || kind === CallKind.EVENT || kind === CallKind.CHILDREN;
}

function statusOf(call: CallState): StepStatus {
  if (call.isUndone && call.status !== CallStatus.FAILED) return StepStatus.UNDONE;
  if (call.status === CallStatus.COMPLETED) return StepStatus.COMPLETED;
  if (call.status === CallStatus.FAILED) return StepStatus.FAILED;
  if (call.status === CallStatus.TIMED_OUT) return StepStatus.TIMED_OUT;
  return isWait(call) ? StepStatus.WAITING : StepStatus.STARTED;
}

function hasFailed({ fact }: Entry): boolean {
  return fact.type === FactType.TRY_FAILED || fact.type === FactType.FAILED;
}

/** Omits the error's other properties, because callers who may not read payloads see the result. */
function failureOf({ fact, attempt, atMs }: Entry, value: string): StepFailure {
  const { name, message, error } = partsOf(value, "name", "message", "error");
  const ofChild = fact.kind === CallKind.INVOKE ? partsOf(error, "name", "message") : {};
  const parts = [value, name ?? ofChild.name, message ?? ofChild.message];
  return {
    name: stepNameOf(fact),
    error: parts.flatMap((part) => stringOf(part) ?? []).join(": "),
    attempt,
    startedAtMs: atMs - fact.durationMs,
    finishedAtMs: atMs,
  };
}

// A worker of release 0.6 records no end of a wait. It takes the event of the same name, or else compares the start of
// its attempt with the wait's limit.

function oldSlotOf(
  { hasFacts }: StoredJournal,
  call: CallState,
  events: ReadonlyMap<string, ReceivedEvent>,
): string {
  const isInTime = (events.get(call.name)?.atMs ?? Infinity) < (call.wakeAtMs ?? Infinity);
  return !hasFacts && call.kind === CallKind.EVENT && isInTime ? call.name : "";
}

function oldOutcomeOf(
  { hasFacts, state }: StoredJournal,
  call: CallState,
  event: ReceivedEvent | undefined,
): Partial<Step> {
  if (hasFacts || call.status !== CallStatus.OPEN || !isWait(call)) return {};
  if (event !== undefined) return { status: StepStatus.COMPLETED, finishedAtMs: event.atMs };
  if (state.startedAtMs < (call.wakeAtMs ?? Infinity)) return {};
  const status = call.kind === CallKind.SLEEP ? StepStatus.COMPLETED : StepStatus.TIMED_OUT;
  return { status, finishedAtMs: call.wakeAtMs };
}

/** Redis finds the nested steps of a task without facts by their names. See `first_position` in old-steps.lua. */
function oldPositionOf({ hasFacts, journal }: StoredJournal, step: string): number | undefined {
  if (hasFacts) return undefined;
  return journal.calls.find((call) => isListed(call) && `${call.name}/`.startsWith(`${step}/`))
    ?.position;
}
