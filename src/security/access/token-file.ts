// Reads and writes the token file, which holds each token's name, grants and hash. `taskmesh tokens` manages
// it.
import { readFileSync } from "node:fs";
import { z } from "zod";
import { TOKEN_PATTERN } from "../../contract/input/connection-string.js";
import { decodeUserFile } from "../../contract/input/text-rule.js";
import { parseDateTime } from "../../contract/input/date-time.js";
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { AccessError, isMissing, replaceFile, readFailure } from "./secret-files.js";
import { grantsErrorOf, ROLES } from "./grants.js";

/** Each token takes about 400 bytes. */
export const MAX_TOKENS = 10_000;
const MAX_TOKEN_BYTES = 8_192;
export const TOKEN_ID = /^[0-9a-f]{12}$/;
const MAX_FILE_BYTES = 16 * 1_048_576;

const base64urlBytes = (count: number) =>
  z
    .string()
    .refine((text) => Buffer.from(text, "base64url").length === count, `must be ${count} bytes`);

const utcTimestamp = z.iso.datetime();

/** A time with any offset. It is converted to UTC. */
const timestamp = z
  .string({ error: 'must be a string with a time zone, such as "2030-01-31T12:00:00Z"' })
  .transform((text, context) => {
    if (utcTimestamp.safeParse(text).success) return text;
    const parsed = parseDateTime(text);
    if (parsed.kind === "time") return new Date(parsed.atMs).toISOString();
    context.addIssue({ code: "custom", message: parsed.reason });
    return z.NEVER;
  });

/** Null counts as absent, because the `list --json` commands print it that way. */
export const optionalTimestamp = timestamp
  .nullable()
  .transform((text) => text ?? undefined)
  .optional();

const grant = z.strictObject({
  role: z.enum(ROLES),
  queues: z.array(z.string()).readonly().optional(),
});

export const storedTokenSchema = z.strictObject({
  name: z.string().refine(isName, NAME_RULE),
  id: z.string().regex(TOKEN_ID, "must be 12 hexadecimal digits"),
  salt: base64urlBytes(16),
  hash: base64urlBytes(32),
  sessionKey: base64urlBytes(32),
  grants: z
    .array(grant)
    .readonly()
    .superRefine((grants, context) => {
      const message = grantsErrorOf(grants);
      if (message !== undefined) context.addIssue({ code: "custom", message });
    }),
  createdAt: timestamp,
  expiresAt: optionalTimestamp,
});

const tokenFile = z.strictObject({ tokens: z.array(storedTokenSchema).max(MAX_TOKENS) });

/** A stored token, with its name and grants. */
export type StoredToken = Readonly<z.infer<typeof storedTokenSchema>>;

/** Whether the token is that of nodes and gateways, which only token files can add or remove. */
export function isMeshToken({ grants }: Pick<StoredToken, "grants">): boolean {
  return grants.some(({ role }) => role === "mesh");
}

/** @throws AccessError that names the first invalid field */
export function parseStoredToken(content: unknown): StoredToken {
  return validate("token", content, storedTokenSchema);
}

/** @throws AccessError if the file is missing, unreadable or not in the format of `taskmesh tokens` */
export function readTokenFile(file: string): readonly StoredToken[] {
  const text = readSmallFile(file, MAX_FILE_BYTES, 'create it with "taskmesh tokens add"');
  const data = parseFile(file, text, tokenFile);
  for (const key of ["name", "id"] as const) {
    const seen = new Set<string>();
    for (const token of data.tokens) {
      if (seen.has(token[key]))
        throw new AccessError(`${file} has a duplicate token ${token[key]}`);
      seen.add(token[key]);
    }
  }
  return data.tokens;
}

/** @throws AccessError that names the first invalid field */
export function parseFile<T>(file: string, text: string, schema: z.ZodType<T>): T {
  let content: unknown;
  try {
    content = JSON.parse(text);
  } catch {
    throw new AccessError(`${file} is not valid JSON`);
  }
  return validate(file, content, schema);
}

function validate<T>(source: string, content: unknown, schema: z.ZodType<T>): T {
  const { success, data, error } = schema.safeParse(content);
  if (!success) {
    const [issue] = error.issues;
    throw new AccessError(`${source}: ${issue?.path.join(".") ?? ""} ${issue?.message ?? ""}`);
  }
  return data;
}

/**
 * Reads a file that contains exactly one token.
 * @throws AccessError
 */
export function readToken(file: string): string {
  const remedy = 'create one with "taskmesh tokens add --to"';
  const token = readSmallFile(file, MAX_TOKEN_BYTES, remedy).trim();
  if (TOKEN_PATTERN.test(token)) return token;
  throw new AccessError(`${file} must contain exactly one token`);
}

/**
 * @param remedy advice to include if the file is missing
 * @throws AccessError
 */
export function readSmallFile(file: string, maxBytes: number, remedy: string): string {
  let content: Buffer;
  try {
    content = readFileSync(file);
  } catch (error) {
    throw new AccessError(readFailure(file, error, remedy));
  }
  if (content.length > maxBytes)
    throw new AccessError(`${file} has ${content.length} bytes: the maximum is ${maxBytes}`);
  const text = decodeUserFile(content);
  if (text === undefined) throw new AccessError(`${file} is not valid UTF-8: save it in UTF-8`);
  return text;
}

/**
 * Updates the file atomically.
 * @throws AccessError, or whatever `change` throws
 */
export function updateTokenFile(
  file: string,
  change: (tokens: readonly StoredToken[]) => readonly StoredToken[],
): void {
  replaceFile(file, () => {
    const tokens = change(isMissing(file) ? [] : readTokenFile(file));
    if (tokens.length > MAX_TOKENS)
      throw new AccessError(`at most ${MAX_TOKENS} tokens are allowed`);
    return `${JSON.stringify({ tokens }, null, 2)}\n`;
  });
}
