// Reads the steps of a task, as scripts/lib/steps.lua stores them.
import {
  type ListTaskStepsResponse,
  type SendEventRequest,
  type Step,
  StepKind,
  StepStatus,
} from "../../../gen/mesh/v1/steps.js";
import { decryptSteps } from "../../../security/encryption/decrypt.js";
import { InvalidCursor } from "../errors.js";
import { asArray, asNumber, asText, type Packed, readPacked } from "../records/message-pack.js";
import { RedisScript } from "../script.js";
import type { Keyspace } from "../keyspace.js";
import { STEP, STEP_KIND } from "../records/layouts.js";

const PAGE_STEPS = 1_000;
/** A page may exceed this by one value. */
const PAGE_BYTES = 1_048_576;

const readScript = new RedisScript("steps-read.lua");
const eventScript = new RedisScript("event-read.lua");

export interface StoredSteps {
  /** 0 if the task is not running. */
  readonly runningFence: number;
  /** The fence of the last ended attempt if it was suspended, or else 0. */
  readonly suspendedFence: number;
  readonly page: ListTaskStepsResponse;
}

interface StepRecord {
  readonly atMs: number;
  readonly kind: number;
  readonly name: string;
  /** Differs from `name` for an event in a numbered slot. */
  readonly sentName: string;
  readonly fence: number;
  readonly attempt: number;
  readonly durationMs: number | undefined;
  readonly value: string | undefined;
}

/**
 * Returns undefined if there is no such task.
 * @throws InvalidCursor, RedisUnavailable
 */
export async function readSteps(
  keyspace: Keyspace,
  id: string,
  cursor: string,
): Promise<StoredSteps | undefined> {
  if (!/^\d{0,9}$/.test(cursor)) throw new InvalidCursor();
  const args = [id, Number(cursor), PAGE_STEPS, PAGE_BYTES];
  const reply = await readScript.call<Buffer | null>(keyspace, args);
  if (reply === null) return undefined;
  const [fence, startedAtMs, next, items, suspendedFence] = asArray(readPacked(reply));
  const steps = asArray(items).map((item) => {
    const [first, second] = asArray(item);
    const record = recordOf(first);
    const event = second === undefined ? undefined : recordOf(second);
    return {
      step: stepOf(record, event, asNumber(startedAtMs)),
      sentName: (event ?? record).sentName,
    };
  });
  const nextCursor = next === 0 ? "" : String(asNumber(next));
  return {
    runningFence: asNumber(fence),
    suspendedFence: asNumber(suspendedFence),
    page: {
      ...decryptSteps(id, steps, keyspace.keyring),
      nextCursor,
      failures: [],
      notices: [],
      undone: [],
    },
  };
}

/**
 * The value of the stored event that this one repeats. Undefined if it is gone, or cannot be decrypted.
 * @throws RedisUnavailable
 */
export async function readEventValue(
  keyspace: Keyspace,
  { id, name, eventId = "" }: SendEventRequest,
): Promise<string | undefined> {
  const reply = await eventScript.call<Buffer | null>(keyspace, [id, name, eventId]);
  if (reply === null) return undefined;
  const record = recordOf(readPacked(reply));
  const stored = { step: stepOf(record, undefined, 0), sentName: record.sentName };
  const { steps, unopened } = decryptSteps(id, [stored], keyspace.keyring);
  return unopened === undefined ? steps[0]?.value : undefined;
}

function recordOf(packed: Packed | undefined): StepRecord {
  const fields = asArray(packed);
  const name = fields[STEP.NAME];
  const durationMs = fields[STEP.DURATION];
  return {
    atMs: asNumber(fields[STEP.AT]),
    kind: asNumber(fields[STEP.KIND]),
    name: asText(name),
    sentName: asText(fields[STEP.SENT_NAME] ?? name),
    fence: asNumber(fields[STEP.FENCE]),
    attempt: asNumber(fields[STEP.ATTEMPT]),
    durationMs: asNumber(durationMs) < 0 ? undefined : asNumber(durationMs),
    value: asText(fields[STEP.VALUE]) || undefined,
  };
}

/**
 * Derives the outcome of a wait from log time, which never moves backward. Once an attempt has started after
 * the timeout, every later event is late too, so all replays see the same outcome.
 */
function stepOf(record: StepRecord, event: StepRecord | undefined, lastStartMs: number): Step {
  const { name, attempt, fence, atMs, durationMs, value } = record;
  const step = { name, attempt, fence, startedAtMs: atMs, status: StepStatus.COMPLETED };
  if (record.kind === STEP_KIND.RUN) {
    return {
      ...step,
      kind: StepKind.RUN,
      value,
      startedAtMs: atMs - (durationMs ?? 0),
      finishedAtMs: atMs,
    };
  }
  if (record.kind === STEP_KIND.EVENT)
    return { ...step, kind: StepKind.EVENT, value, finishedAtMs: atMs };
  const isSleep = record.kind === STEP_KIND.SLEEP;
  const wakeAtMs = durationMs === undefined ? undefined : atMs + durationMs;
  const wait = { ...step, kind: isSleep ? StepKind.SLEEP : StepKind.EVENT, wakeAtMs };
  if (event !== undefined && event.atMs < (wakeAtMs ?? Infinity)) {
    return { ...wait, value: event.value, finishedAtMs: event.atMs };
  }
  if (lastStartMs < (wakeAtMs ?? Infinity)) return { ...wait, status: StepStatus.WAITING };
  return {
    ...wait,
    status: isSleep ? StepStatus.COMPLETED : StepStatus.TIMED_OUT,
    finishedAtMs: wakeAtMs,
  };
}
