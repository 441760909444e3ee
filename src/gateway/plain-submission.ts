// Recognises the submissions that most clients send, at a tenth of what the schema costs. It says nothing of
// others: what it does not know, or what has a fault, is the schema's to judge.
import { isName } from "../contract/input/identifiers.js";
import { PRIORITY_BY_WORD, SUBMISSION_LIMITS as MAX } from "../contract/input/request-limits.js";
import { isPlain } from "../contract/input/text-rule.js";

type Check = (value: unknown) => boolean;

const text =
  (maxLength: number): Check =>
  (value) =>
    typeof value === "string" && value !== "" && value.length <= maxLength && isPlain(value);

const integer =
  (min: number, max: number): Check =>
  (value) =>
    Number.isSafeInteger(value) && Number(value) >= min && Number(value) <= max;

const isLevel = integer(0, MAX.priority);

/** Each no wider than the schema's own rule. */
const CHECKS: ReadonlyMap<string, Check> = new Map([
  ["type", text(MAX.typeLength)],
  ["data", () => true],
  ["queue", (value) => typeof value === "string" && isName(value)],
  [
    "priority",
    (value) =>
      typeof value === "string" ? Object.hasOwn(PRIORITY_BY_WORD, value) : isLevel(value),
  ],
  ["maxAttempts", integer(1, MAX.attempts)],
  ["timeoutMs", integer(0, MAX.attemptMs)],
  ["delayMs", integer(0, MAX.aheadMs)],
  ["idempotencyKey", text(MAX.keyLength)],
  ["uniqueKey", text(MAX.keyLength)],
]);

/** True only for what the schema takes, and takes as it is; the strings in `data` are not looked at. */
export function isPlainSubmission(body: unknown): boolean {
  if (typeof body !== "object" || body === null || !Object.hasOwn(body, "type")) return false;
  for (const [key, value] of Object.entries(body)) {
    if (CHECKS.get(key)?.(value) !== true) return false;
  }
  return true;
}
