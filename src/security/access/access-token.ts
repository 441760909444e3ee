// Creates and verifies access tokens. A token is a lookup ID plus 256 random bits, and its stored record grants
// no access. One HMAC round suffices because 256 bits cannot be guessed. A slow password hash would add cost to
// every call.
import {
  createHash,
  createHmac,
  createPrivateKey,
  createPublicKey,
  type KeyObject,
  randomBytes,
  sign,
  timingSafeEqual,
  verify,
} from "node:crypto";

const SECRET_BYTES = 32;
const SALT_BYTES = 16;
const ID_BYTES = 6;
/** The fixed prefix lets secret scanners detect leaked tokens. */
const TOKEN = /^taskmesh_([0-9a-f]{12})_([A-Za-z0-9_-]{43})$/;
/** DER prefixes that precede the 32 bytes of an Ed25519 key (RFC 8410). */
const PRIVATE_KEY_PREFIX = Buffer.from("302e020100300506032b657004220420", "hex");
const PUBLIC_KEY_PREFIX = Buffer.from("302a300506032b6570032100", "hex");

/** The stored form of a token. All fields except the ID are base64url. */
export interface TokenRecord {
  readonly id: string;
  readonly salt: string;
  readonly hash: string;
  /** Public key that verifies the token's sessions. It cannot create one. */
  readonly sessionKey: string;
}

export interface NewToken {
  /** To be shown once. */
  readonly token: string;
  readonly record: TokenRecord;
}

export function newToken(): NewToken {
  const id = randomBytes(ID_BYTES).toString("hex");
  const secret = randomBytes(SECRET_BYTES).toString("base64url");
  const salt = randomBytes(SALT_BYTES).toString("base64url");
  const hash = hashOf(salt, secret).toString("base64url");
  const spki = createPublicKey(sessionSigner(secret)).export({ format: "der", type: "spki" });
  const sessionKey = spki.subarray(PUBLIC_KEY_PREFIX.length).toString("base64url");
  return { token: `taskmesh_${id}_${secret}`, record: { id, salt, hash, sessionKey } };
}

/** Returns a token's ID, or undefined if the text is not a valid token. */
export function tokenIdOf(token: string): string | undefined {
  return TOKEN.exec(token)?.[1];
}

/** Whether a token matches a stored record, compared in constant time. */
export function verifyToken(token: string, { id, salt, hash }: TokenRecord): boolean {
  const [, presentedId, secret = ""] = TOKEN.exec(token) ?? [];
  const storedHash = Buffer.from(hash, "base64url");
  const presentedHash = hashOf(salt, secret);
  return (
    presentedId === id &&
    storedHash.length === presentedHash.length &&
    timingSafeEqual(storedHash, presentedHash)
  );
}

/**
 * Creates a browser session for a token. Any gateway can verify it without storing state. It ends when it
 * expires or its token does, or at logout.
 * @param untilMs milliseconds since the epoch
 */
export function createSession(token: string, untilMs: number): string {
  const [, id = "", secret = ""] = TOKEN.exec(token) ?? [];
  const payload = `${id}.${untilMs}`;
  return `${payload}.${sign(null, Buffer.from(payload), sessionSigner(secret)).toString("base64url")}`;
}

export interface Session {
  /** The ID of its token. */
  readonly id: string;
  readonly untilMs: number;
}

/** Parses a session without verifying it. Undefined if it is malformed. */
export function parseSession(text: string): Session | undefined {
  const [, id, untilMs] = /^([0-9a-f]{12})\.(\d{1,15})\.[A-Za-z0-9_-]{86}$/.exec(text) ?? [];
  return id === undefined ? undefined : { id, untilMs: Number(untilMs) };
}

/** Whether a session was signed with the token of this record. Does not check expiry. */
export function verifySession(text: string, { id, sessionKey }: TokenRecord): boolean {
  const lastDot = text.lastIndexOf(".");
  if (parseSession(text)?.id !== id) return false;
  const der = Buffer.concat([PUBLIC_KEY_PREFIX, Buffer.from(sessionKey, "base64url")]);
  const key = createPublicKey({ key: der, format: "der", type: "spki" });
  const signature = Buffer.from(text.slice(lastDot + 1), "base64url");
  return verify(null, Buffer.from(text.slice(0, lastDot)), key, signature);
}

/** Identifies a session or a JWT. The signature is left out, because it has several valid spellings. */
export function sessionDigest(text: string): string {
  return createHash("sha256")
    .update(text.slice(0, text.lastIndexOf(".")))
    .digest("base64url");
}

function hashOf(salt: string, secret: string): Buffer {
  return createHmac("sha256", Buffer.from(salt, "base64url")).update(secret).digest();
}

function sessionSigner(secret: string): KeyObject {
  const seed = createHmac("sha256", secret).update("taskmesh session").digest();
  const key = Buffer.concat([PRIVATE_KEY_PREFIX, seed]);
  return createPrivateKey({ key, format: "der", type: "pkcs8" });
}
