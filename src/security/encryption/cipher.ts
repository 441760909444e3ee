// Encrypts a string with AES-256-GCM. Without the key it cannot be read, modified or swapped with another. The
// result starts with a control character, which never occurs in JSON text or a plain name.
//
// The ciphertext is a sequence of pieces that decrypt independently, so a truncated value decrypts up to the
// point of truncation.
//
// Encryption is deterministic for a given text and encryption context. Equal stack traces are therefore stored
// once, and putting the same schedule again changes nothing. It reveals only whether two texts with the same
// context are equal.
import { createCipheriv, createDecipheriv, createHmac } from "node:crypto";
import { StringDecoder } from "node:string_decoder";
import { NUMBERED_PREFIX_LENGTH } from "../../contract/input/transaction-limits.js";
import type { TaskDefinition, TaskError } from "../../gen/mesh/v1/task.js";
import type { Payload } from "../../wire/payload.js";

/** The prefix of every encrypted string. */
export const CIPHERTEXT_PREFIX = "\u0002";
const VERSION = "1";
const CIPHER = "aes-256-gcm";
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
/** The first piece must survive the shortest truncation, which is 200 bytes in the event stream. */
const FIRST_PIECE_BYTES = 96;
const PIECE_BYTES = 480;

export interface EncryptionKey {
  /** Lower-case letters and digits, at most 16. */
  readonly id: string;
  /** 32 random bytes. */
  readonly secret: Buffer;
}

/** The owner and field that a ciphertext is bound to. It cannot be decrypted with any other context. */
export interface EncryptionContext {
  /** Such as "task 01J…". */
  readonly owner: string;
  /** Such as "data". */
  readonly field: string;
  /** Other owners that the text may have been encrypted for. Only decryption uses them. */
  readonly otherOwners?: readonly string[];
}

/** Use "in-pieces" for text that may be truncated after encryption. */
export type ChunkingMode = "whole" | "in-pieces";

/** Thrown if a ciphertext fails authentication with the key that it names. */
export class CiphertextAuthError extends Error {
  // Differs from the class name, because it can appear in logs.
  override readonly name = "NotGenuine";
}

export function isEncrypted(text: Payload): boolean {
  return typeof text === "string"
    ? text.startsWith(CIPHERTEXT_PREFIX)
    : text[0] === CIPHERTEXT_PREFIX.charCodeAt(0);
}

/** The ID of the key that a ciphertext names. */
export function keyIdOf(ciphertext: string): string {
  return ciphertext.split(".", 2)[1] ?? "";
}

export function encryptText(
  text: string,
  key: EncryptionKey,
  context: EncryptionContext,
  mode: ChunkingMode,
): string {
  const keys = deriveKeys(key, context);
  const bytes = Buffer.from(text);
  let ciphertext = `${CIPHERTEXT_PREFIX}${VERSION}.${key.id}`;
  let start = 0;
  for (let pieceIndex = 0; pieceIndex === 0 || start < bytes.length; pieceIndex += 1) {
    const end = mode === "whole" ? bytes.length : start + pieceLength(pieceIndex);
    const isLast = end >= bytes.length;
    ciphertext += `.${encryptPiece(bytes.subarray(start, end), keys, associatedDataOf(context, pieceIndex, isLast))}`;
    start = end;
  }
  return ciphertext;
}

/**
 * Decrypts a string. A truncated string is decrypted up to the point of truncation.
 * @throws CiphertextAuthError
 */
export function decryptText(
  ciphertext: string,
  key: EncryptionKey,
  context: EncryptionContext,
): string {
  const keys = deriveKeys(key, context);
  const [, , ...pieces] = ciphertext.split(".");
  const decrypted: Buffer[] = [];
  for (const [pieceIndex, piece] of pieces.entries()) {
    const bytes = Buffer.from(piece, "base64url");
    const isLast = pieceIndex === pieces.length - 1;
    const text =
      (isLast
        ? decryptPiece(bytes, keys, associatedDataOf(context, pieceIndex, true))
        : undefined) ?? decryptPiece(bytes, keys, associatedDataOf(context, pieceIndex, false));
    if (text !== undefined) decrypted.push(text);
    else if (!isLast) throw new CiphertextAuthError();
  }
  if (decrypted.length === 0) throw new CiphertextAuthError();
  // Pieces split at any byte, so a truncated text may end in a partial character.
  return new StringDecoder("utf8").write(Buffer.concat(decrypted));
}

interface DerivedKeys {
  readonly cipher: Buffer;
  readonly nonce: Buffer;
}

/** Derives separate keys for each owner, so that no key exceeds GCM's usage limit. */
function deriveKeys({ secret }: EncryptionKey, { owner }: EncryptionContext): DerivedKeys {
  const keyMaterial = createHmac("sha512", secret).update(`taskmesh ${VERSION} ${owner}`).digest();
  return { cipher: keyMaterial.subarray(0, 32), nonce: keyMaterial.subarray(32) };
}

function pieceLength(piece: number): number {
  return piece === 0 ? FIRST_PIECE_BYTES : PIECE_BYTES;
}

function associatedDataOf(
  { owner, field }: EncryptionContext,
  piece: number,
  isLast: boolean,
): Buffer {
  return Buffer.from(JSON.stringify([owner, field, piece, isLast]));
}

function encryptPiece(text: Buffer, keys: DerivedKeys, associatedData: Buffer): string {
  // The nonce is derived from the content, so different texts never share one, even if the random source is
  // faulty.
  const nonce = createHmac("sha256", keys.nonce)
    .update(associatedData)
    .update(text)
    .digest()
    .subarray(0, NONCE_BYTES);
  const cipher = createCipheriv(CIPHER, keys.cipher, nonce).setAAD(associatedData);
  const ciphertext = [nonce, cipher.update(text), cipher.final(), cipher.getAuthTag()];
  return Buffer.concat(ciphertext).toString("base64url");
}

/** Undefined unless the piece was encrypted with these keys and this associated data. */
function decryptPiece(
  ciphertext: Buffer,
  keys: DerivedKeys,
  associatedData: Buffer,
): Buffer | undefined {
  if (ciphertext.length < NONCE_BYTES + TAG_BYTES) return undefined;
  const tagOffset = ciphertext.length - TAG_BYTES;
  const decipher = createDecipheriv(CIPHER, keys.cipher, ciphertext.subarray(0, NONCE_BYTES), {
    authTagLength: TAG_BYTES,
  });
  decipher.setAAD(associatedData).setAuthTag(ciphertext.subarray(tagOffset));
  const text = decipher.update(ciphertext.subarray(NONCE_BYTES, tagOffset));
  try {
    return Buffer.concat([text, decipher.final()]);
  } catch {
    return undefined;
  }
}

// The encryption contexts of a task's fields. Binding each ciphertext to its context prevents copying one
// task's input or output into another.

export type DataOwner = Pick<TaskDefinition, "id" | "schedule" | "queue" | "type" | "debounce">;

/**
 * The context of a task's input. Tasks from a schedule share the schedule's input, and a debounced task can
 * have the data of any submission with its key. A transaction binds a numbered task's input to the prefix of its ID,
 * and edited data to the ID.
 */
export function inputContext(
  { id, schedule, queue, type, debounce }: DataOwner,
  field: string,
): EncryptionContext {
  const { owner } = taskContext(id, field);
  if (debounce !== undefined)
    return {
      owner: `debounce ${JSON.stringify([queue, type, debounce.key])}`,
      field,
      otherOwners: [owner],
    };
  if (schedule !== "") return { owner: `schedule ${schedule}`, field, otherOwners: [owner] };
  return { owner, field, otherOwners: [`task ${id.slice(0, NUMBERED_PREFIX_LENGTH)}`] };
}

/** The context of a task's output. */
export function taskContext(id: string, field: string): EncryptionContext {
  return { owner: `task ${id}`, field };
}

/** Stands for the owner of a variable that a transaction selects by anything but its ID. */
export const ANY_TASK = "*";

/** @param taskId empty for a variable of the queue */
export function variableContext(queue: string, taskId: string, key: string): EncryptionContext {
  return { owner: `variable ${JSON.stringify([queue, taskId, key])}`, field: "value" };
}

export function noticeContext(queue: string): EncryptionContext {
  return { owner: `queue ${queue}`, field: "notice" };
}

/** Field names. A value keeps its field name when it is copied elsewhere. */
export const FIELD = {
  data: "data",
  result: "result",
  progress: "progress",
  chunk: "chunk",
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

/** What a stored value of a workflow belongs to. */
export interface StepOwner {
  readonly kind: number;
  readonly name: string;
  readonly fact?:
    { readonly type: number; readonly kind: number; readonly name: string } | undefined;
}

/** Binds a value to its step, so that stored values cannot be swapped. */
export function stepField({ kind, name, fact }: StepOwner): string {
  return fact === undefined
    ? `step.${kind}.${name}`
    : `fact.${fact.type}.${fact.kind}.${fact.name}`;
}

// Defines which strings of an error are encrypted: all except its own name.

/** Returns the error with `convert` applied to each of those strings. */
export function mapErrorTexts(
  taskId: string,
  { name, message, stack, details }: TaskError,
  convert: (text: string, context: EncryptionContext) => string,
): TaskError {
  const convertField = (text: string, field: string): string =>
    convert(text, taskContext(taskId, field));
  return {
    name,
    message: convertField(message, FIELD.message),
    stack: convertField(stack, FIELD.stack),
    details: details && {
      code: convertField(details.code, "code"),
      causes: details.causes.map((cause, index) => ({
        ...cause,
        name: convertField(cause.name, `causes.${index}.name`),
        message: convertField(cause.message, `causes.${index}.message`),
        code: convertField(cause.code, `causes.${index}.code`),
      })),
    },
  };
}
