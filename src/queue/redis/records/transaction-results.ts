// Decodes the results of a Transact command, as transaction-commands.lua reports them.
import { QueueError } from "../../../contract/errors.js";
import type { Problem } from "../../../gen/mesh/v1/task_service.js";
import type { Report, TransactionResult } from "../../../gen/mesh/v1/transaction.js";
import type { Keyring } from "../../../security/encryption/keyring.js";
import { parseVariableKey } from "../keys.js";
import { variableText } from "../variable-reader.js";
import { asArray, asBytes, asNumber, asText, type Packed, readPacked } from "./message-pack.js";
import { REPORT, TRANSACTION_RESULT, VERDICT } from "./layouts.js";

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
    const fields = asArray(result);
    const verdict = fields[TRANSACTION_RESULT.VERDICT];
    const value = fields[TRANSACTION_RESULT.VALUE];
    if (verdict === VERDICT.APPLIED) {
      const [number, reports] = [asNumber(value), reportsOf(fields[TRANSACTION_RESULT.REPORTS])];
      const result = { applied: true, number, reports, found: [], rejected: undefined };
      const cursor = fields[TRANSACTION_RESULT.CURSOR];
      return cursor === undefined || asText(cursor) === ""
        ? result
        : { ...result, cursor: asBytes(cursor) };
    }
    if (verdict === VERDICT.REJECTED) {
      const message = "an earlier try of this transaction was rejected: send it in a new call";
      return rejectedResult(toProblem(new QueueError("overloaded", message)));
    }
    if (verdict === VERDICT.FOREIGN_SESSION) {
      const message =
        "another caller has continued this session: send the transaction in a new one";
      return rejectedResult(toProblem(new QueueError("key_reused", message, { field: "session" })));
    }
    if (verdict !== VERDICT.NOT_A_COUNTER)
      return { ...rejectedResult(undefined), found: reportsOf(value) };
    const message = `the variable ${parseVariableKey(asText(value)).key} is not a counter: set it to one first`;
    return rejectedResult(
      toProblem(new QueueError("invalid_field", message, { field: "increment.key" })),
    );
  });
}

function reportOf(fields: readonly Packed[], keyring: Keyring): Report {
  const text = fields[REPORT.VALUE];
  const storedKey = fields[REPORT.KEY];
  const origin = fields.slice(REPORT.KIND);
  let value = text === undefined || text === false ? "" : asText(text);
  if (storedKey !== undefined) value = variableText(asText(storedKey), value, origin, keyring);
  return {
    tag: asNumber(fields[REPORT.TAG]),
    revision: asNumber(fields[REPORT.REVISION] ?? 0),
    state: asNumber(fields[REPORT.STATE] ?? 0),
    value,
    ttlMs: asNumber(fields[REPORT.TTL_MS] ?? 0),
    omitsValue: text === false || undefined,
  };
}
