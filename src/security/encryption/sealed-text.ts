// One text, sealed: encrypted with AES-256-GCM so that whoever lacks the key can neither read nor change it, nor put
// it in the place of another one. It begins with a control character, which neither JSON text nor a plain name has.
//
// A sealed text is a row of pieces, each of which opens by itself, so that what the end of a long text was cut off
// opens up to there. The same text in the same place is sealed the same way each time: equal stacks are kept once,
// and a schedule that is put again is the same one. So it can be seen that two texts of one place are equal, and
// nothing else.
import { createCipheriv, createDecipheriv, createHmac } from "node:crypto";
import { StringDecoder } from "node:string_decoder";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { Payload } from "../../wire/payload.js";

/** What every sealed text begins with. */
export const SEAL = "\u0002";
const VERSION = "1";
const CIPHER = "aes-256-gcm";
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
/** So that the first piece survives the shortest cut, that of the stream of events: 200 bytes. */
const FIRST_PIECE_BYTES = 96;
const PIECE_BYTES = 480;

export interface SealingKey {
  /** Lower-case letters and digits, at most 16. */
  readonly id: string;
  /** 32 random bytes. */
  readonly secret: Buffer;
}

/** Where a text belongs: it opens nowhere else. */
export interface Place {
  /** Such as "task 01J…". */
  readonly owner: string;
  /** Such as "data". */
  readonly field: string;
}

/** "in-pieces" for what may be cut after it is sealed. */
export type Extent = "whole" | "in-pieces";

/** Thrown for a sealed text that does not open with the key that it names. */
export class NotGenuine extends Error {
  override readonly name = "NotGenuine";
}

export function isSealed(text: Payload): boolean {
  return typeof text === "string" ? text.startsWith(SEAL) : text[0] === SEAL.charCodeAt(0);
}

/** Id of the key that a sealed text names. */
export function keyIdOf(sealed: string): string {
  return sealed.split(".", 2)[1] ?? "";
}

export function sealText(text: string, key: SealingKey, place: Place, extent: Extent): string {
  const keys = keysOf(key, place);
  const bytes = Buffer.from(text);
  let sealed = `${SEAL}${VERSION}.${key.id}`;
  let start = 0;
  for (let number = 0; number === 0 || start < bytes.length; number += 1) {
    const end = extent === "whole" ? bytes.length : start + lengthOf(number);
    const isLast = end >= bytes.length;
    sealed += `.${sealPiece(bytes.subarray(start, end), keys, labelOf(place, number, isLast))}`;
    start = end;
  }
  return sealed;
}

/** Up to where it was cut off, if it was. @throws NotGenuine */
export function openText(sealed: string, key: SealingKey, place: Place): string {
  const keys = keysOf(key, place);
  const [, , ...pieces] = sealed.split(".");
  const opened: Buffer[] = [];
  for (const [number, piece] of pieces.entries()) {
    const bytes = Buffer.from(piece, "base64url");
    const isLast = number === pieces.length - 1;
    const text =
      (isLast ? openPiece(bytes, keys, labelOf(place, number, true)) : undefined) ??
      openPiece(bytes, keys, labelOf(place, number, false));
    if (text !== undefined) opened.push(text);
    else if (!isLast) throw new NotGenuine();
  }
  if (opened.length === 0) throw new NotGenuine();
  // Pieces end anywhere: of a text that was cut, the last character may be half of one.
  return new StringDecoder("utf8").write(Buffer.concat(opened));
}

interface PlaceKeys {
  readonly cipher: Buffer;
  readonly nonce: Buffer;
}

/** Each owner has keys of its own, so that no key ever seals more texts than GCM bears. */
function keysOf({ secret }: SealingKey, { owner }: Place): PlaceKeys {
  const both = createHmac("sha512", secret).update(`taskmesh ${VERSION} ${owner}`).digest();
  return { cipher: both.subarray(0, 32), nonce: both.subarray(32) };
}

function lengthOf(piece: number): number {
  return piece === 0 ? FIRST_PIECE_BYTES : PIECE_BYTES;
}

function labelOf({ owner, field }: Place, piece: number, isLast: boolean): Buffer {
  return Buffer.from(JSON.stringify([owner, field, piece, isLast]));
}

function sealPiece(text: Buffer, keys: PlaceKeys, label: Buffer): string {
  // Made of what is sealed: no nonce is ever used for two texts, whatever the source of chance may do.
  const nonce = createHmac("sha256", keys.nonce)
    .update(label)
    .update(text)
    .digest()
    .subarray(0, NONCE_BYTES);
  const cipher = createCipheriv(CIPHER, keys.cipher, nonce).setAAD(label);
  const sealed = [nonce, cipher.update(text), cipher.final(), cipher.getAuthTag()];
  return Buffer.concat(sealed).toString("base64url");
}

/** Undefined where it was not sealed with these keys and this label. */
function openPiece(sealed: Buffer, keys: PlaceKeys, label: Buffer): Buffer | undefined {
  if (sealed.length < NONCE_BYTES + TAG_BYTES) return undefined;
  const tagAt = sealed.length - TAG_BYTES;
  const opener = createDecipheriv(CIPHER, keys.cipher, sealed.subarray(0, NONCE_BYTES), {
    authTagLength: TAG_BYTES,
  });
  opener.setAAD(label).setAuthTag(sealed.subarray(tagAt));
  const text = opener.update(sealed.subarray(NONCE_BYTES, tagAt));
  try {
    return Buffer.concat([text, opener.final()]);
  } catch {
    return undefined;
  }
}

// Where the texts of a task belong. A sealed text opens in its own place alone, so that nobody can put what one task
// was given, or what came of it, into another one.

export type DataOwner = Pick<TaskDefinition, "id" | "schedule" | "queue" | "type" | "debounce">;

/**
 * What a task was submitted with. Occurrences of a schedule have what the schedule has, and a debounced task
 * can have the data of any submission with its key.
 */
export function givenPlace(
  { id, schedule, queue, type, debounce }: DataOwner,
  field: string,
): Place {
  if (debounce !== undefined)
    return { owner: `debounce ${JSON.stringify([queue, type, debounce.key])}`, field };
  return schedule === "" ? taskPlace(id, field) : { owner: `schedule ${schedule}`, field };
}

/** What came of a task. */
export function taskPlace(id: string, field: string): Place {
  return { owner: `task ${id}`, field };
}

/** @param taskId empty for a variable of the queue */
export function variablePlace(queue: string, taskId: string, key: string): Place {
  return { owner: `variable ${JSON.stringify([queue, taskId, key])}`, field: "value" };
}

export function noticePlace(queue: string): Place {
  return { owner: `queue ${queue}`, field: "notice" };
}

/** Names of fields, each for the texts that are kept in one place or moved to another. */
export const FIELD = {
  data: "data",
  result: "result",
  progress: "progress",
  /** Of an error, also as the history and the stream of events have it; and why a node gave a task back. */
  message: "message",
  stack: "stack",
  line: "line",
  lineFields: "line.fields",
} as const;

export function metadataField(name: string): string {
  return `metadata.${name}`;
}

/** Binds a value to its step, so that stored values cannot be swapped. */
export function stepField({
  kind,
  name,
}: {
  readonly kind: number;
  readonly name: string;
}): string {
  return `step.${kind}.${name}`;
}
