// Encrypts a string with AES-256-GCM. Without the key it cannot be read, modified or swapped with another. The
// result starts with a control character, which never occurs in JSON text or a plain name.
//
// The ciphertext is a sequence of pieces that decrypt independently, so a truncated value decrypts up to the
// cut.
//
// Encryption is deterministic for a given text and encryption context. Equal stacks are therefore stored once,
// and a schedule that is put again is unchanged. It reveals only whether two texts with the same context are
// equal.
import { createCipheriv, createDecipheriv, createHmac } from "node:crypto";
import { StringDecoder } from "node:string_decoder";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { Payload } from "../../wire/payload.js";

/** The prefix of every encrypted string. */
export const SEAL = "\u0002";
const VERSION = "1";
const CIPHER = "aes-256-gcm";
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
/** The first piece must survive the shortest truncation, which is 200 bytes in the event stream. */
const FIRST_PIECE_BYTES = 96;
const PIECE_BYTES = 480;

export interface SealingKey {
  /** Lower-case letters and digits, at most 16. */
  readonly id: string;
  /** 32 random bytes. */
  readonly secret: Buffer;
}

/** The owner and field that a ciphertext is bound to. It cannot be decrypted with any other context. */
export interface Place {
  /** Such as "task 01J…". */
  readonly owner: string;
  /** Such as "data". */
  readonly field: string;
}

/** Use "in-pieces" for text that may be truncated after encryption. */
export type Extent = "whole" | "in-pieces";

/** Thrown if a ciphertext fails authentication with the key that it names. */
export class NotGenuine extends Error {
  override readonly name = "NotGenuine";
}

export function isSealed(text: Payload): boolean {
  return typeof text === "string" ? text.startsWith(SEAL) : text[0] === SEAL.charCodeAt(0);
}

/** The ID of the key that a ciphertext names. */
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

/**
 * Decrypts a string, up to the cut if it was truncated.
 * @throws NotGenuine
 */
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
  // Pieces split at any byte, so a truncated text may end in a partial character.
  return new StringDecoder("utf8").write(Buffer.concat(opened));
}

interface PlaceKeys {
  readonly cipher: Buffer;
  readonly nonce: Buffer;
}

/** Derives separate keys for each owner, so that no key exceeds GCM's usage limit. */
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
  // The nonce is derived from the content, so different texts never share one, even if the random source is
  // faulty.
  const nonce = createHmac("sha256", keys.nonce)
    .update(label)
    .update(text)
    .digest()
    .subarray(0, NONCE_BYTES);
  const cipher = createCipheriv(CIPHER, keys.cipher, nonce).setAAD(label);
  const sealed = [nonce, cipher.update(text), cipher.final(), cipher.getAuthTag()];
  return Buffer.concat(sealed).toString("base64url");
}

/** Undefined unless the piece was encrypted with these keys and this associated data. */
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

// The encryption contexts of a task's fields. Binding each ciphertext to its context prevents copying one
// task's input or output into another.

export type DataOwner = Pick<TaskDefinition, "id" | "schedule" | "queue" | "type" | "debounce">;

/**
 * The context of a task's input. Tasks from a schedule share the schedule's input, and a debounced task can
 * have the data of any submission with its key.
 */
export function givenPlace(
  { id, schedule, queue, type, debounce }: DataOwner,
  field: string,
): Place {
  if (debounce !== undefined)
    return { owner: `debounce ${JSON.stringify([queue, type, debounce.key])}`, field };
  return schedule === "" ? taskPlace(id, field) : { owner: `schedule ${schedule}`, field };
}

/** The context of a task's output. */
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

/** Field names. A value keeps its field name when it is copied elsewhere. */
export const FIELD = {
  data: "data",
  result: "result",
  progress: "progress",
  /**
   * An error message, including its copies in the history and event stream. Also the reason that a node handed
   * a task back.
   */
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
