// Bulk actions while the mesh still has nodes of the previous release.
import { expect, test } from "vitest";
import { ChangeTasksRequest, TaskAction } from "../../../src/gen/mesh/v1/task_selection.js";
import { changeDeadLetters } from "../../../src/node/api/dead-letters.js";
import { BulkChanges, type BulkChangesOptions } from "../../../src/node/leadership/bulk-changes.js";
import { encodeCursor } from "../../../src/queue/redis/search/task-list.js";
import { requirementOf } from "../../../src/rpc/calls/version-support.js";

const selection = { ids: [], type: "", queue: "mail", limit: 0 };

test("the leader rejects the descendants option before mesh version 4", async () => {
  const options = { leadership: { requireLeader: () => ({}) }, version: () => 3 };
  const bulk = new BulkChanges(options as unknown as BulkChangesOptions);
  const empty = ChangeTasksRequest.decode(new Uint8Array());

  await expect(
    bulk.change({ ...empty, action: TaskAction.CANCEL, descendants: true }),
  ).rejects.toMatchObject({ code: "not_upgraded", field: "descendants" });
});

test("callers check the version only for fields that an older node would ignore", () => {
  expect(requirementOf("changeTasks", { descendants: true })).toEqual(["descendants", 4]);
  expect(requirementOf("dropDeadLetters", { selection: { ...selection, cursor: "x" } })).toEqual([
    "cursor",
    4,
  ]);
  expect(requirementOf("dropDeadLetters", { selection })).toBeUndefined();
  expect(requirementOf("cancelTask", { descendants: true })).toEqual(["descendants", 3]);
  expect(requirementOf("changeTasks", { action: TaskAction.DELETE })).toEqual(["action", 4]);
  for (const key of ["uniqueKey", "debounceKey", "idempotencyKey"]) {
    expect(requirementOf("changeTasks", { filter: { [key]: "a" } })).toEqual([key, 4]);
  }
  expect(requirementOf("putSchedule", { task: { retention: { deadMs: 0 } } })).toEqual([
    "task.retention",
    4,
  ]);
  for (const request of [
    { everyMs: 100 },
    { startAtMs: 0 },
    { endAtMs: 0 },
    { limit: 1 },
    { name: "a:b" },
  ]) {
    expect(requirementOf("putSchedule", request)?.[1]).toBe(4);
  }
  expect(requirementOf("listSchedules", { limit: 1 })).toBeUndefined();
  expect(requirementOf("syncSchedules", {})).toEqual(["syncSchedules", 4]);
  expect(requirementOf("limitQueue", { limits: { retention: { deadCount: 0 } } })).toEqual([
    "retention",
    4,
  ]);
  expect(requirementOf("limitQueue", { limits: { retention: {} } })).toBeUndefined();
});

test("a dead-letter action reports more pages, but omits a cursor that the caller could not send back", async () => {
  const page = { ids: ["a"], nextCursor: encodeCursor(7) };

  const response = await changeDeadLetters(TaskAction.RETRY, { selection }, () =>
    Promise.resolve(page),
  );

  expect(response).toEqual({ ids: ["a"], more: true });
});
