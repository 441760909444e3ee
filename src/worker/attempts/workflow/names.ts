// Derives the names, keys and digests that a journal stores. Changing a formula repeats the effects of unfinished tasks.
import { createHash } from "node:crypto";
import { ULID_DIGITS } from "../../../contract/input/identifiers.js";
import { STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { idOf } from "../../../contract/workflow/journal.js";
import type { CallKind } from "../../../gen/mesh/v1/workflow.js";

/** What remains of a name that is too long, before its digest. */
const SHORTENED_LENGTH = 200;
const ULID = { timeLength: 10, restLength: 16 };

/** Numbers repeated names in call order: `send`, `send#2`. */
export class Names {
  readonly #counts = new Map<string, number>();

  take(kind: CallKind, name: string): { readonly name: string; readonly isRepeat: boolean } {
    let number = (this.#counts.get(idOf(kind, name)) ?? 0) + 1;
    // The handler may have used such a name itself.
    while (number > 1 && this.#counts.has(idOf(kind, `${name}#${number}`))) number += 1;
    this.#counts.set(idOf(kind, name), number);
    if (number === 1) return { name: shorten(name), isRepeat: false };
    this.#counts.set(idOf(kind, `${name}#${number}`), 1);
    return { name: shorten(`${name}#${number}`), isRepeat: true };
  }
}

export function shorten(name: string): string {
  if (name.length <= STEP_LIMITS.nameLength) return name;
  return `${Array.from(name).slice(0, SHORTENED_LENGTH).join("")}~${digestOf(name, 8)}`;
}

export function idempotencyKeyOf(taskId: string, keyName: string, salt: string): string {
  return createHash("sha256")
    .update(JSON.stringify([taskId, keyName, salt]))
    .digest("hex")
    .replace(/^(.{8})(.{4})(.{3})(.{3})(.{12}).*/, "$1-$2-4$3-8$4-$5");
}

/** A child's ID is a ULID with its parent's timestamp, so a retry on any node submits the same task. */
export function childIdOf(parentId: string, type: string, identity: string): string {
  const digest = createHash("sha256")
    .update(JSON.stringify([parentId, type, identity]))
    .digest();
  const rest = [...digest.subarray(0, ULID.restLength)].map(
    (byte) => ULID_DIGITS[byte % ULID_DIGITS.length],
  );
  return parentId.slice(0, ULID.timeLength) + rest.join("");
}

/** It does not depend on the order of properties. */
export function dataDigestOf(json: string): string {
  const sorted = (_: string, value: unknown): unknown =>
    typeof value === "object" && value !== null && !Array.isArray(value)
      ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)))
      : value;
  return digestOf(JSON.stringify(JSON.parse(json || "null", sorted)));
}

function digestOf(text: string, length = 16): string {
  return createHash("sha256").update(text).digest("base64url").slice(0, length);
}
