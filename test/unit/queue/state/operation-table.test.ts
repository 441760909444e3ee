// Tests the memory that the table of operations keeps alive, which its limit must cover.
import { expect, test } from "vitest";
import { OperationTable } from "../../../../src/queue/state/operation-table.js";

test("a record keeps no more bytes alive than its note and response", () => {
  const table = new OperationTable();
  const operation = { id: "a", expiresAtMs: 60_000, fingerprint: "" };

  table.begin({ operation, command: undefined, note: Buffer.from("note") }, 1, 0);
  table.recordResponse("a", Buffer.from("response"));

  const kept = [table.get("a")?.note, table.get("a")?.answer];
  expect(kept.map(String)).toEqual(["note", "response"]);
  expect(kept.map((bytes) => bytes?.buffer.byteLength)).toEqual([4, 8]);
});
