import { expect, test } from "vitest";
import { taskSequence } from "../../../src/queue/state/committed-entry.js";
import { ListedDefinitions } from "../../../src/queue/state/listed-definitions.js";
import { DefinitionQueue } from "../../../src/worker/agent/definition-queue.js";

test.each([
  { mutable: undefined, minIndex: 7 },
  { mutable: true, minIndex: 900 },
])("a listed task with mutable $mutable is read as of entry $minIndex", ({ mutable, minIndex }) => {
  const indexes: number[] = [];
  const queue = new DefinitionQueue({
    definitions: { get: () => undefined, listed: new ListedDefinitions() },
    fetchDefinitions: (_, index) => new Promise(() => void indexes.push(index)),
  });

  queue.add({
    fence: 900,
    assignment: { taskId: "a", place: "1", sequence: taskSequence(7, 3), mutable },
  });
  queue.drain(() => true);

  expect(indexes).toEqual([minIndex]);
});
