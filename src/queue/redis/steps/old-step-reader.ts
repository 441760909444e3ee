// Reads the steps of a task without facts, as a worker of release 0.6 replays them.
import {
  type ListTaskStepsResponse,
  type Step,
  StepKind,
  StepStatus,
} from "../../../gen/mesh/v1/steps.js";
import { decryptStepValues } from "../../../security/encryption/decrypt.js";
import { InvalidCursor } from "../errors.js";
import { asArray, asNumber, readPacked } from "../records/message-pack.js";
import { RedisScript } from "../script.js";
import type { Keyspace } from "../keyspace.js";
import { STEP_KIND } from "../records/layouts.js";
import { MARKER } from "../../old-formats/worker-names.js";
import { ownerOf, recordOf, type StepRecord } from "./step-records.js";

const PAGE_STEPS = 1_000;
/** A page may exceed this by one value. */
const PAGE_BYTES = 1_048_576;

const readScript = new RedisScript("old-steps-read.lua");

export interface OldSteps {
  /** 0 if the task is not running. */
  readonly runningFence: number;
  /** The fence of the last ended attempt if it was suspended, or else 0. */
  readonly suspendedFence: number;
  /** The page is then empty. */
  readonly hasFacts: boolean;
  readonly page: ListTaskStepsResponse;
}

/**
 * Returns undefined if there is no such task.
 * @throws InvalidCursor, RedisUnavailable
 */
export async function readOldSteps(
  keyspace: Keyspace,
  id: string,
  cursor: string,
): Promise<OldSteps | undefined> {
  if (!/^\d{0,9}$/.test(cursor)) throw new InvalidCursor();
  const args = [id, Number(cursor), PAGE_STEPS, PAGE_BYTES];
  const reply = await readScript.call<Buffer | null>(keyspace, args);
  if (reply === null) return undefined;
  const [fence, startedAtMs, next, items, suspendedFence, hasFacts] = asArray(readPacked(reply));
  const stored = asArray(items).map((item) => {
    const [first, second] = asArray(item);
    const record = recordOf(first);
    const event = second === undefined ? undefined : recordOf(second);
    const step = stepOf(record, event, asNumber(startedAtMs));
    return { step, owner: ownerOf(event ?? record), value: step.value ?? "" };
  });
  const { values, unopened } = decryptStepValues(id, stored, keyspace.keyring);
  return {
    runningFence: asNumber(fence),
    suspendedFence: asNumber(suspendedFence),
    hasFacts: hasFacts === true,
    page: {
      notices: [],
      steps: stored.map(({ step }, at) => ({ ...step, value: values[at] || undefined })),
      unopened,
      nextCursor: next === 0 ? "" : String(asNumber(next)),
      failures: [],
      undone: [],
    },
  };
}

/** Whether a worker without undos would misread a task with this record. */
export function needsUndoSupport({ kind, name }: Step): boolean {
  return (
    kind === StepKind.RUN && (name.startsWith(MARKER.rollback) || name.startsWith(MARKER.undone))
  );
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
