// The limits of variables and notices, and their validation.
import type { VariableSelector, VariableWrite } from "../../gen/mesh/v1/variable.js";
import { requireThat } from "../errors.js";
import { isName, isUlid, NAME_RULE } from "./identifiers.js";
import { SUBMISSION_LIMITS } from "./request-limits.js";

export const VARIABLE_LIMITS = {
  keyLength: 1_024,
  valueBytes: 1_048_576,
  noticeBytes: 16_384,
  /**
   * Maximum number of conditions, changes and notices per write, of selectors per call, and of variables per
   * page.
   */
  items: 1_000,
  writeBytes: 1_310_720,
  /** Including those that its tasks own. */
  perQueue: 5_000_000,
  bytesPerQueue: 2_147_483_648,
} as const;

const { keyLength, valueBytes, noticeBytes, items, writeBytes } = VARIABLE_LIMITS;
/** Stored text that starts with a control character is treated as encrypted. */
const STARTS_WITH_CONTROL = /^\p{Cc}/u;

/** @throws QueueError "invalid_field" */
export function checkSelectors(queue: string, selectors: readonly VariableSelector[]): void {
  requireThat(isName(queue), "name", NAME_RULE);
  requireThat(selectors.length <= items, "selectors", `must have at most ${items} items`);
  for (const selector of selectors) {
    checkKey("selectors", selector, selector.isPrefix ? 0 : 1);
    requireThat(selector.limit <= items, "selectors.limit", `must be at most ${items}`);
    const { key, after } = selector;
    const isAfterValid = after === "" || (after.startsWith(key) && after.length <= keyLength);
    requireThat(isAfterValid, "selectors.after", "must be the next_after of the previous page");
  }
}

/** @throws QueueError "invalid_field" */
export function checkWrite(write: VariableWrite): void {
  const { conditions, changes, notices } = write;
  requireThat(itemCountOf(write) <= items, "write", `must have at most ${items} items: split it`);
  for (const condition of conditions) checkKey("write.conditions", condition, 1);
  for (const { taskId, key, value = "", ttlMs = 1 } of changes) {
    checkKey("write.changes", { taskId, key }, 1);
    checkText("write.changes.value", value, valueBytes);
    const { aheadMs } = SUBMISSION_LIMITS;
    requireThat(ttlMs >= 1 && ttlMs <= aheadMs, "write.changes.ttlMs", `must be 1 to ${aheadMs}`);
  }
  for (const notice of notices) checkText("write.notices", notice, noticeBytes);
  requireThat(bytesOf(write) <= writeBytes, "write", `must have at most ${writeBytes} bytes`);
}

export function itemCountOf({ conditions, changes, notices }: VariableWrite): number {
  return conditions.length + changes.length + notices.length;
}

export function bytesOf({ conditions, changes, notices }: VariableWrite): number {
  const keys = [...conditions, ...changes].map(({ taskId, key }) => taskId + key);
  const texts = [...keys, ...changes.map(({ value = "" }) => value), ...notices];
  return texts.reduce((sum, text) => sum + Buffer.byteLength(text), 0);
}

function checkKey(
  field: string,
  { taskId, key }: Pick<VariableSelector, "taskId" | "key">,
  minLength: number,
): void {
  requireThat(taskId === "" || isUlid(taskId), `${field}.taskId`, "must be the id of a task");
  const fits = key.length >= minLength && key.length <= keyLength;
  requireThat(fits, `${field}.key`, `must have ${minLength} to ${keyLength} characters`);
}

/** @throws QueueError "invalid_field" */
export function checkText(field: string, text: string, maxBytes: number): void {
  requireThat(Buffer.byteLength(text) <= maxBytes, field, `must have at most ${maxBytes} bytes`);
  requireThat(!STARTS_WITH_CONTROL.test(text), field, "must not start with a control character");
}
