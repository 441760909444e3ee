// Turns the markers that the SDKs store into failed tries, notices and unused steps, and previews a retry from a step.
import { createHash } from "node:crypto";
import { itemsOf, partsOf, stringOf } from "../../../contract/input/json-parts.js";
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { noticeOf } from "../../../contract/replay-notices.js";
import { unknownStepError } from "../../task/step-rules.js";
import {
  type ListTaskStepsResponse,
  type Step,
  type StepFailure,
  StepKind,
  StepStatus,
  type UndoneStep,
} from "../../../gen/mesh/v1/steps.js";
import { type FinalError, finalErrorsOf, MARKER } from "../../state/step-markers.js";
import type { TaskReader } from "../reader.js";

const FAILED_MARKER = new RegExp(`^${RESERVED_STEP_PREFIX}failed:\\d+:`);
const UNDONE_MARKER = new RegExp(`^${MARKER.undone}\\d+:(?!cancelled:)(.+)`, "s");
const UNUSED_MARKER = `${RESERVED_STEP_PREFIX}unused:`;
const FIRST_FAILURE = `${RESERVED_STEP_PREFIX}failed:1:`;
const WORKFLOW_MARKER = `${RESERVED_STEP_PREFIX}workflow`;
const MAX_NOTICES = 20;
const NO_STEPS: ListTaskStepsResponse = {
  steps: [],
  nextCursor: "",
  failures: [],
  notices: [],
  undone: [],
};

type ReadPage = (cursor: string) => Promise<ListTaskStepsResponse>;

export interface RetryPreview {
  readonly id: string;
  readonly fromStep: string;
}

/** @throws QueueError "invalid_field" if the task lacks the step to preview */
export async function publicPage(
  cursor: string,
  read: ReadPage,
  preview?: RetryPreview,
): Promise<ListTaskStepsResponse> {
  const page = await read(cursor);
  const records = await readOutline((at) => (at === cursor ? Promise.resolve(page) : read(at)));
  const unused = unusedKeys(records);
  const discarded = preview && discardedKeys(records, preview);
  const steps = page.steps
    .filter(({ name }) => !name.startsWith(RESERVED_STEP_PREFIX))
    .map((step) => ({
      ...step,
      unused: unused.has(keyOf(step)) || undefined,
      discarded: discarded?.has(keyOf(step)),
    }));
  const notices = records
    .flatMap(({ kind, name }) => (kind === StepKind.RUN && noticeOf(name)) || [])
    .slice(0, MAX_NOTICES);
  return {
    ...page,
    steps,
    failures: page.steps.flatMap(failuresOf),
    notices,
    undone: page.steps.flatMap(undoneOf),
  };
}

/** The final errors of a task's steps, by marked name. @throws RedisUnavailable */
export async function readFinalErrors(
  reader: Pick<TaskReader, "getSteps">,
  id: string,
): Promise<ReadonlyMap<string, FinalError>> {
  return finalErrorsOf(await readRecords(reader, id));
}

/** A task's steps and markers, without their results. @throws RedisUnavailable */
export function readRecords(reader: Pick<TaskReader, "getSteps">, id: string): Promise<Step[]> {
  return readOutline(async (cursor) => (await reader.getSteps(id, cursor))?.page ?? NO_STEPS);
}

/** A marker can affect any page, so this reads them all. It keeps only the values of unused markers. */
async function readOutline(read: ReadPage): Promise<Step[]> {
  const records: Step[] = [];
  let cursor = "";
  do {
    const page = await read(cursor);
    for (const step of page.steps)
      records.push(isUnusedMarker(step) ? step : { ...step, value: undefined });
    cursor = page.nextCursor;
  } while (cursor !== "");
  return records;
}

function isUnusedMarker({ kind, name }: Step): boolean {
  return kind === StepKind.RUN && name.startsWith(UNUSED_MARKER);
}

/** The latest marker wins, and its positions count from the first page. */
function unusedKeys(records: readonly Step[]): ReadonlySet<string> {
  const keys = new Set<string>();
  for (const position of itemsOf(records.findLast(isUnusedMarker)?.value)) {
    const record = records[Number(position)];
    if (record !== undefined) keys.add(keyOf(record));
  }
  return keys;
}

/** Whether a retry from a step discards the start of the last rollback. @throws QueueError "invalid_field" */
export function discardsRollback(records: readonly Step[], preview: RetryPreview): boolean {
  const start = records.findLast(({ name }) => name.startsWith(MARKER.rollback));
  return start !== undefined && discardedKeys(records, preview).has(keyOf(start));
}

/** Follows `first_position` in client-commands.lua. Received events are kept. */
function discardedKeys(
  records: readonly Step[],
  { id, fromStep }: RetryPreview,
): ReadonlySet<string> {
  const own = records.filter(({ fence }) => fence !== 0);
  const digest = createHash("sha256").update(fromStep).digest("hex");
  const names = [fromStep, FIRST_FAILURE + fromStep];
  const nests = own.some(({ name }) => name === WORKFLOW_MARKER);
  const first = own.findIndex(
    ({ kind, name }) =>
      names.includes(name) ||
      name === FIRST_FAILURE + digest ||
      (nests && kind === StepKind.RUN && names.some((outer) => name.startsWith(`${outer}/`))),
  );
  if (first < 0) throw unknownStepError(id, fromStep);
  return new Set(
    own
      .slice(first)
      .filter(({ kind, status }) => kind !== StepKind.EVENT || status !== StepStatus.COMPLETED)
      .map(keyOf),
  );
}

function keyOf({ kind, name }: Step): string {
  return `${kind} ${name}`;
}

/** A retry from a step keeps these markers. Those of cancelled children stand for no undo. */
function undoneOf({ kind, name: marker, fence, startedAtMs }: Step): UndoneStep[] {
  const name = UNDONE_MARKER.exec(marker)?.[1];
  return kind === StepKind.RUN && name !== undefined ? [{ name, fence, atMs: startedAtMs }] : [];
}

/** Omits the error's other properties, because callers who may not read payloads see the result. */
function failuresOf(step: Step): StepFailure[] {
  const { kind, name, value = "null", attempt, startedAtMs, finishedAtMs = startedAtMs } = step;
  if (kind !== StepKind.RUN || !FAILED_MARKER.test(name)) return [];
  const stored = partsOf(value, "name", "message");
  const error = [value, stored.name, stored.message]
    .flatMap((part) => stringOf(part) ?? [])
    .join(": ");
  return [{ name: name.replace(FAILED_MARKER, ""), error, attempt, startedAtMs, finishedAtMs }];
}
