// Bulk actions while the mesh still has nodes of the previous release.
import { expect, test } from "vitest";
import { ChangeTasksRequest, TaskAction } from "../../../src/gen/mesh/v1/task_selection.js";
import { changeDeadLetters } from "../../../src/node/api/dead-letters.js";
import { BulkChanges, type BulkChangesOptions } from "../../../src/node/leader/bulk-changes.js";
import { encodeCursor } from "../../../src/queue/redis/search/task-list.js";
import { bulkFieldOf } from "../../../src/rpc/calls/bulk-support.js";

const selection = { ids: [], type: "", queue: "mail", limit: 0 };

test("the leader rejects descendants before mesh version 4", async () => {
  const options = { leadership: { requireLeader: () => ({}) }, version: () => 3 };
  const bulk = new BulkChanges(options as unknown as BulkChangesOptions);
  const empty = ChangeTasksRequest.decode(new Uint8Array());

  await expect(
    bulk.change({ ...empty, action: TaskAction.CANCEL, descendants: true }),
  ).rejects.toMatchObject({ code: "not_upgraded", field: "descendants" });
});

test("callers check the version only for fields that an older node would ignore", () => {
  expect(bulkFieldOf("changeTasks", { descendants: true })).toBe("descendants");
  expect(bulkFieldOf("dropDeadLetters", { selection: { ...selection, cursor: "x" } })).toBe(
    "cursor",
  );
  expect(bulkFieldOf("dropDeadLetters", { selection })).toBeUndefined();
  expect(bulkFieldOf("cancelTask", { descendants: true })).toBeUndefined();
});

test("dead letters report more without a cursor that could not be sent back", async () => {
  const page = { ids: ["a"], nextCursor: encodeCursor(7) };

  const response = await changeDeadLetters(TaskAction.RETRY, { selection }, () =>
    Promise.resolve(page),
  );

  expect(response).toEqual({ ids: ["a"], more: true });
});
