// What the id of a call that changes something looks like, wherever it is read.
import { isPlain } from "./text-rule.js";

const MAX_OPERATION_ID_LENGTH = 64;

/** The rule in words, to stand behind the name of a field. */
export const OPERATION_ID_RULE = `must have 1 to ${MAX_OPERATION_ID_LENGTH} plain characters`;

export function isOperationId(text: string): boolean {
  return text !== "" && text.length <= MAX_OPERATION_ID_LENGTH && isPlain(text);
}
