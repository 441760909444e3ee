// Tests that the tasks of an atomic batch enter the log together.
import { expect, test } from "vitest";
import { OutgoingCommands } from "../../../../src/queue/leader/scheduler/outgoing-commands.js";
import { taskDefinition } from "../../../support/queue-fixtures.js";

const tasks = (count: number) => Array.from({ length: count }, (_, at) => taskDefinition(`t${at}`));

function entrySizes(outgoing: OutgoingCommands, maxSubmits: number): number[] {
  const sizes: number[] = [];
  while (!outgoing.isEmpty) sizes.push(outgoing.take(maxSubmits).submits.length);
  return sizes;
}

test("a whole submission shares an entry if it fits, and is otherwise alone in one", () => {
  const outgoing = new OutgoingCommands();
  void outgoing.submit(tasks(1));
  for (const count of [2, 10_000]) void outgoing.submit(tasks(count), {});
  void outgoing.submit(tasks(150));

  expect(outgoing.take(0).submits).toEqual([]);
  expect(entrySizes(outgoing, 100)).toEqual([3, 10_000, 100, 50]);
});

test("a check runs after the earlier submissions are in the log, and can withdraw its tasks", async () => {
  const outgoing = new OutgoingCommands();
  void outgoing.submit(tasks(1));
  const withdrawn = outgoing.submit(tasks(5), { check: () => new Error("conflict") });
  void outgoing.submit(tasks(2));

  expect(entrySizes(outgoing, Infinity)).toEqual([1, 2]);
  await expect(withdrawn).rejects.toThrow("conflict");
});
