// Tests the reasons that the apply script stores for rejected operations.
import { describe, expect, it } from "vitest";
import { Release } from "../../../../src/gen/mesh/v1/command.js";
import {
  inferRejection,
  type RejectedChange,
  rejectionError,
} from "../../../../src/queue/leader/changes/task-rejections.js";
import { OperationReader } from "../../../../src/queue/redis/operation-reader.js";
import {
  type AppliedLog,
  assign,
  AT_MS,
  cancel,
  definition,
  operate,
  submit,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "./fresh-redis.js";

type Kind = ReturnType<typeof cancel>;

let log: AppliedLog;
let responses: OperationReader;
withFreshRedis((redis, freshLog) => {
  log = freshLog;
  responses = new OperationReader({ redis, keys: log.keys });
});

const taskIds = ["a"];
const COMMANDS: Record<RejectedChange["action"], Kind> = {
  cancel: cancel("a"),
  retry: { $case: "retry", value: { taskIds, onlyDead: false, fromStep: "typo" } },
  edit: { $case: "edit", value: { taskIds, dataOwner: "", data: "1", runAtMs: AT_MS } },
  delete: { $case: "drop", value: { taskIds, anyFinished: true } },
};
const unique = (id: string) => submit(definition(id, { uniqueKey: "k" }));
const debounced = (id: string) => submit(definition(id, { debounce: { key: "k", delayMs: 0 } }));
const suspension = { sleeps: [], events: ["go"], retries: [], childIds: [], children: false };
const suspend: Kind = {
  $case: "release",
  value: { releases: [{ ...Release.decode(new Uint8Array()), taskId: "a", fence: 1, suspension }] },
};
const dependent = definition("b", { after: ["a"] });

describe.each([5, 6])("at mesh version %i", (version) => {
  it.each<[RejectedChange["action"], string, Kind[]]>([
    ["cancel", "there is no task a", []],
    ["cancel", "is cancelled and cannot be cancelled", [submit("a"), cancel("a")]],
    ["retry", "there is no task a", []],
    ["retry", "can be retried, and a is pending", [submit("a")]],
    ["retry", "task b has the uniqueKey of a", [unique("a"), cancel("a"), unique("b")]],
    [
      "retry",
      "task b has the debounce key of a",
      [debounced("b"), assign(["b"]), debounced("a"), cancel("a")],
    ],
    ["retry", "a later task had newer data", [debounced("a"), cancel("a"), debounced("b")]],
    ["retry", "typo", [submit("a"), cancel("a")]],
    ["edit", "there is no task a", []],
    ["edit", "is cancelled and cannot be edited", [submit("a"), cancel("a")]],
    ["edit", "is running", [submit("a"), assign(["a"])]],
    ["edit", "is suspended", [submit("a"), assign(["a"]), suspend]],
    ["edit", "task b follows a", [debounced("a"), assign(["a"]), debounced("b")]],
    ["delete", "there is no task a", []],
    ["delete", "is pending: cancel it first", [submit("a")]],
    ["delete", "is still needed", [submit("a", dependent), cancel("a")]],
  ])("%s fails with '%s'", async (action, message, before) => {
    log.version = version;
    await log.append(before);
    await log.append(operate("call", AT_MS + 1_000, COMMANDS[action]));

    const response = await responses.responseOf("call");
    if (response === undefined) throw new Error("the operation has no response");
    const change = { action, id: "a", fromStep: "typo", hasData: true };
    const readState = async () => (await log.reader.getStates(taskIds)).get("a");
    const inferred = await inferRejection(change, response, readState);
    expect(response).toMatchObject({
      changed: [],
      rejection: version === 6 ? inferred : undefined,
    });
    expect(rejectionError(inferred, change, response).message).toContain(message);
  });
});
