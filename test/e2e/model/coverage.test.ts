import { readFileSync } from "node:fs";
import { expect, test } from "vitest";
import { OPERATIONS } from "../../../src/contract/operations.js";

/** The gateway or an SDK calls these on behalf of an operation that the model calls directly. */
const INDIRECT = [
  "streamSubmissions",
  "recordSteps",
  "streamSteps",
  "streamTransactions",
  "countTasks",
  "watchTasks",
];
/** These are outside the model, and only their own tests cover them. */
const UNMODELED = [
  "countWaitingTasks",
  "getTaskTree",
  "listJobSchedulers",
  "readVariables",
  "writeVariables",
  "appendTaskLog",
  "compact",
  "compactNode",
  "getAttention",
];
/** These neither read nor change a task, queue or schedule. */
const UNRELATED = `getStatistics getMetrics listMetricsTargets watchCluster watchNode watchOverview
  getHealth getLiveness getReadiness listLinks setLink healLinks controlNode healAll
  getSession logIn logOut listCalls getOpenApi readDocs readGrpcDocs`.split(/\s+/);

test("the model's commands call every operation of the contract", () => {
  const source = ["writes", "edits", "transactions", "bulk", "reads", "faults"]
    .map((name) => readFileSync(new URL(`${name}.ts`, import.meta.url), "utf8"))
    .join();
  const missing = Object.keys(OPERATIONS).filter((name) => !source.includes(`"${name}"`));

  expect(missing.toSorted()).toEqual([...INDIRECT, ...UNMODELED, ...UNRELATED].toSorted());
});
