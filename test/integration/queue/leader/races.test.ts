// Tests orders of events in which the leader's view of Redis is outdated.
import { ulid } from "ulid";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import { submission } from "../../../support/queue-fixtures.js";
import { ScriptedLeader, withRedis } from "./scripted-leader.js";

let scripted: ScriptedLeader;

withRedis();
beforeEach(async () => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  scripted = new ScriptedLeader();
  await scripted.quiesce();
});
afterEach(async () => {
  await scripted.close();
  vi.useRealTimers();
});

async function advance(ms: number): Promise<void> {
  await scripted.quiesce();
  await scripted.advance(ms);
  await scripted.quiesce();
}

/** Proposes a submission without committing it. */
async function propose(fields: Partial<SubmitTaskRequest> = {}): Promise<string> {
  const id = ulid();
  scripted.submit(submission({ id, ...fields }));
  await scripted.advance(0);
  return id;
}

const statusOf = (id: string) => scripted.model.tasks.byId.get(id)?.status;

test("a submission finds an idempotency key that is stored during its lookup", async () => {
  const holder = await propose({ uniqueKey: "u", delayMs: 60_000 });
  await advance(100);
  await propose({ uniqueKey: "u", idempotencyKey: "k" });

  const items = [submission({ idempotencyKey: "k" }), submission({ after: [holder] })];
  const results = scripted.leader.submissions.submit({ items, resend: false });
  await advance(100);

  expect((await results)[0]?.outcome?.value).toMatchObject({
    created: false,
    task: { id: holder },
  });
});

test("a task does not start if the entry that retries it also postpones it", async () => {
  const id = await propose();
  scripted.cancel(id);
  await advance(100);
  scripted.attach("n1");

  scripted.retry(id);
  const value = { taskIds: [id], runAtMs: scripted.logNowMs + 60_000, dataOwner: "" };
  void scripted.operate({ $case: "edit", value });
  await advance(100);

  expect(statusOf(id)).toBe("scheduled");
});

test("an idle new leader enforces a deadline that Redis had not applied at its election", async () => {
  const id = await propose({ deadlineMs: 5_000 });

  await scripted.changeLeader(1);
  await advance(6_000);

  expect(statusOf(id)).toBe("dead");
});
