// Decodes the records of a task's journal, as scripts/lib/steps.lua stores them.
import { type SendEventRequest, StepKind } from "../../../gen/mesh/v1/steps.js";
import { Fact } from "../../../gen/mesh/v1/workflow.js";
import type { StepOwner } from "../../../security/encryption/cipher.js";
import { decryptStepValues } from "../../../security/encryption/decrypt.js";
import type { Keyspace } from "../keyspace.js";
import { STEP, STEP_KIND } from "../records/layouts.js";
import {
  asArray,
  asBytes,
  asNumber,
  asText,
  type Packed,
  readPacked,
} from "../records/message-pack.js";
import { RedisScript } from "../script.js";

const eventScript = new RedisScript("event-read.lua");

export interface StepRecord {
  /** A STEP_KIND. */
  readonly kind: number;
  readonly name: string;
  /** Differs from `name` for an event in a numbered slot. */
  readonly sentName: string;
  readonly atMs: number;
  readonly fence: number;
  readonly attempt: number;
  readonly durationMs: number | undefined;
  /** It may be encrypted. Undefined if it is large, and was not read. */
  readonly value: string | undefined;
  readonly valueBytes: number;
  readonly fact: Fact | undefined;
}

export function recordOf(packed: Packed | undefined): StepRecord {
  const fields = asArray(packed);
  const [kind, name, value] = [
    asNumber(fields[STEP.KIND]),
    asText(fields[STEP.NAME]),
    fields[STEP.VALUE],
  ];
  const durationMs = asNumber(fields[STEP.DURATION]);
  return {
    kind,
    name,
    sentName: Buffer.isBuffer(fields[STEP.SENT_NAME]) ? asText(fields[STEP.SENT_NAME]) : name,
    atMs: asNumber(fields[STEP.AT]),
    fence: kind === STEP_KIND.LINK ? 0 : asNumber(fields[STEP.FENCE]),
    attempt: asNumber(fields[STEP.ATTEMPT]),
    durationMs: durationMs < 0 ? undefined : durationMs,
    value: typeof value === "number" ? undefined : asText(value),
    valueBytes: typeof value === "number" ? value : asBytes(value).length,
    fact: kind === STEP_KIND.FACT ? Fact.decode(asBytes(fields[STEP.FACT])) : undefined,
  };
}

/** An event is bound to the name that it was sent with, because Redis numbers it after it was encrypted. */
export function ownerOf({ kind, sentName, fact }: StepRecord): StepOwner {
  return { kind: kind === STEP_KIND.EVENT ? StepKind.EVENT : kind, name: sentName, fact };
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
  const stored = { owner: ownerOf(record), value: record.value ?? "" };
  const { values, unopened } = decryptStepValues(id, [stored], keyspace.keyring);
  return unopened === undefined ? values[0] : undefined;
}
