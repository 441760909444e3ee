// Decodes the results of a Transact command, as transaction-commands.lua reports them.
import { QueueError } from "../../../contract/errors.js";
import type { Problem } from "../../../gen/mesh/v1/task_service.js";
import type { Report, TransactionResult } from "../../../gen/mesh/v1/transaction.js";
import type { Keyring } from "../../../security/encryption/keyring.js";
import { parseVariableKey } from "../keys.js";
import { variableText } from "../variable-reader.js";
import { asArray, asNumber, asText, type Packed, readPacked } from "./message-pack.js";

const [APPLIED, NOT_A_COUNTER, REJECTED] = [1, 2, 3];

export function rejectedResult(rejected: Problem | undefined): TransactionResult {
  return { applied: false, number: 0, reports: [], found: [], rejected };
}

export function decodeResults(
  packed: Buffer,
  keyring: Keyring,
  toProblem: (error: QueueError) => Problem,
): TransactionResult[] {
  const reportsOf = (list: Packed | undefined): Report[] =>
    asArray(list).map((report) => reportOf(asArray(report), keyring));
  return asArray(readPacked(packed)).map((result) => {
    const [verdict, first, second] = asArray(result);
    if (verdict === APPLIED) {
      const [number, reports] = [asNumber(first), reportsOf(second)];
      return { applied: true, number, reports, found: [], rejected: undefined };
    }
    if (verdict === REJECTED) {
      const message = "an earlier try of this transaction was rejected: send it in a new call";
      return rejectedResult(toProblem(new QueueError("overloaded", message)));
    }
    if (verdict !== NOT_A_COUNTER) return { ...rejectedResult(undefined), found: reportsOf(first) };
    const message = `the variable ${parseVariableKey(asText(first)).key} is not a counter: set it to one first`;
    return rejectedResult(
      toProblem(new QueueError("invalid_field", message, { field: "increment.key" })),
    );
  });
}

function reportOf(fields: readonly Packed[], keyring: Keyring): Report {
  const [tag, revision = 0, state = 0, text, ttlMs = 0, storedKey, ...origin] = fields;
  let value = text === undefined || text === false ? "" : asText(text);
  if (storedKey !== undefined) value = variableText(asText(storedKey), value, origin, keyring);
  return {
    tag: asNumber(tag),
    revision: asNumber(revision),
    state: asNumber(state),
    value,
    ttlMs: asNumber(ttlMs),
    omitsValue: text === false || undefined,
  };
}
