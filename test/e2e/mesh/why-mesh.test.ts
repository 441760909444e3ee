// Tests the explanations of a task's wait, placement and outcome on a real mesh. Each test creates one cause
// and queries it over HTTP or gRPC.
import { Metadata } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { WhyTaskResponse } from "../../../src/gen/mesh/v1/task_why.js";
import type { ProblemView, SubmittedView } from "../../support/mesh-http.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

interface ReasonView {
  readonly code: string;
  readonly message: string;
  readonly nodes?: readonly { readonly id: string }[];
  readonly taskIds?: readonly string[];
  readonly at?: string;
  readonly count?: number;
  readonly index?: number;
  readonly term?: number;
}

interface WhyView {
  readonly status: string;
  readonly reasons: readonly ReasonView[];
  readonly attempts: readonly {
    readonly workerId: string;
    readonly fence: number;
    readonly term: number | null;
    readonly placed: ReasonView;
    readonly ended: ReasonView | null;
  }[];
  readonly accepted: { readonly index: number; readonly term: number | null } | null;
  readonly leader: { readonly id: string; readonly term: number };
}

const HOUR_MS = 3_600_000;
const SLOTS = 2;

let mesh: TestMesh;
beforeAll(async () => {
  const worker = { concurrency: SLOTS, drainGraceMs: 0 };
  mesh = await startMesh({ nodes: 4, worker, tasks: { acceptUnknownTypes: true } });
});
afterAll(() => mesh.close(), 60_000);

const why = (id: string) => mesh.http.expectOk<WhyView>("GET", `/tasks/${id}/why`);
const reasonCodes = async (id: string) => (await why(id)).reasons.map(({ code }) => code);
const cancel = (id: string) => mesh.http.expectOk("DELETE", `/tasks/${id}`);
const LONG_TASK = { type: "hold", data: { ms: 600_000 } };

async function submit(fields: Readonly<Record<string, unknown>>): Promise<string> {
  return (await mesh.http.submit({ type: "note", ...fields })).id;
}

/** Waits until the task's reason codes are exactly `expected`, and returns the reasons. */
async function waitForReasons(
  id: string,
  ...expected: readonly string[]
): Promise<readonly ReasonView[]> {
  return waitFor(`${id} is waiting because of ${expected.join(", ")}`, async () => {
    const { reasons } = await why(id);
    const found = reasons.map(({ code }) => code);
    if (found.join() !== expected.join()) throw new Error(`the reasons are ${found.join()}`);
    return reasons;
  });
}

async function waitUntilRunning(id: string): Promise<string> {
  return waitFor(`${id} runs`, async () => {
    const { status, workerId } = await mesh.http.task(id);
    return status === "running" && (workerId ?? undefined);
  });
}

describe("the why call reports that a task waits", { timeout: 120_000 }, () => {
  test("because its queue is paused and other tasks are ahead of it", async () => {
    await mesh.http.expectOk("POST", "/queues/paused/pause");
    const first = await submit({ queue: "paused" });
    const second = await submit({ queue: "paused", priority: 3 });

    await waitForReasons(first, "queue_paused");
    const [, ahead] = await waitForReasons(second, "queue_paused", "tasks_ahead");

    expect(ahead?.count).toBe(1);
  });

  test("because its queue is at its concurrency limit", async () => {
    await mesh.http.expectOk("PUT", "/queues/single", { concurrency: 1 });
    const running = await submit({ ...LONG_TASK, queue: "single" });
    await waitUntilRunning(running);

    const [reason] = await waitForReasons(await submit({ queue: "single" }), "queue_concurrency");

    expect(reason).toMatchObject({ count: 1, limit: 1 });
    await cancel(running);
  });

  test("until its queue's rate limit allows another start", async () => {
    const rate = { count: 1, perMs: HOUR_MS, burst: 1 };
    await mesh.http.expectOk("PUT", "/queues/rated", { rate });
    const { startedAt } = await mesh.http.waitUntilFinished(await submit({ queue: "rated" }));

    const [reason] = await waitForReasons(await submit({ queue: "rated" }), "queue_rate");

    const waitMs = Date.parse(reason?.at ?? "") - Date.parse(startedAt ?? "");
    expect(Math.abs(waitMs - HOUR_MS)).toBeLessThan(HOUR_MS / 2);
  });

  test("because no node has its type or labels", async () => {
    const absent = await submit({ type: "absent", queue: "absent" });
    const [type] = await waitForReasons(absent, "no_node_with_type");
    const [labels] = await waitForReasons(
      await submit({ requires: ["gpu"] }),
      "no_node_with_labels",
    );

    expect(type?.message).toContain('"absent"');
    expect(labels).toMatchObject({ missingLabels: ["gpu"] });
    expect(labels?.nodes).toHaveLength(4);
  });

  test("for a free slot, and lists the full nodes", async () => {
    const slots = Array.from({ length: 4 * SLOTS }, () => submit({ ...LONG_TASK, queue: "full" }));
    const slotFillerIds = await Promise.all(slots);
    for (const id of slotFillerIds) await waitUntilRunning(id);

    const [reason] = await waitForReasons(await submit({ queue: "full" }), "no_free_slot");

    expect(reason?.nodes).toHaveLength(4);
    expect(reason?.nodes?.[0]).toMatchObject({ running: SLOTS, concurrency: SLOTS });
    await Promise.all(slotFillerIds.map(cancel));
  });

  test("for Redis, if it is stored there and Redis is unavailable", async () => {
    await mesh.http.expectOk("POST", "/queues/stored/pause");
    const id = await submit({ queue: "stored" });
    await waitForReasons(id, "queue_paused");
    await mesh.stopRedis();
    try {
      await waitForReasons(id, "queue_paused", "redis_behind");
      await mesh.http.expectOk("POST", "/queues/stored/resume");
      await waitForReasons(id, "redis_behind");
    } finally {
      await mesh.startRedis();
    }
    expect(await mesh.http.waitUntilFinished(id)).toMatchObject({ status: "completed" });
  });

  test("for its dependencies", async () => {
    const awaited = await submit({ delayMs: HOUR_MS });

    const [reason] = await waitForReasons(await submit({ after: [awaited] }), "waiting_for_tasks");

    expect(reason?.taskIds).toEqual([awaited]);
  });

  test("for its delay or its retry backoff", async () => {
    const backoff = { type: "fixed", delayMs: HOUR_MS, jitter: 0 };
    const delayedId = await submit({ delayMs: HOUR_MS });
    const failed = await submit({ type: "fail", data: { times: 1 }, backoff });

    const [delayed] = await waitForReasons(delayedId, "delayed");
    const [backingOff] = await waitForReasons(failed, "retry_backoff");

    expect(Date.parse(delayed?.at ?? "")).toBeGreaterThan(Date.now());
    expect(Date.parse(backingOff?.at ?? "")).toBeGreaterThan(Date.now());
    const { attempts, leader } = await why(failed);
    expect(attempts).toMatchObject([{ ended: { code: "failed", term: leader.term } }]);
    expect(attempts[0]?.ended?.index).toBe(backingOff?.index);
  });
});

describe("the explanation of a task's placement and outcome", { timeout: 120_000 }, () => {
  test("includes the outcome from any leader, but the candidate nodes only from the one that assigned it", async () => {
    const id = await submit({});
    await mesh.http.waitUntilFinished(id);
    const before = await why(id);

    expect(before).toMatchObject({
      status: "completed",
      reasons: [{ code: "completed", term: before.leader.term }],
      attempts: [{ term: before.leader.term, placed: { code: "chosen_by_policy" } }],
    });
    const [attempt] = before.attempts;
    expect(attempt?.placed.nodes?.map(({ id }) => id)).toContain(attempt?.workerId);
    expect(before.reasons[0]?.index).toBeGreaterThan(attempt?.fence ?? Infinity);

    await mesh.http.expectOk("POST", "/cluster/transfer", {});
    const after = await waitFor("another leader responds", async () => {
      const explanation = await why(id);
      return explanation.leader.id !== before.leader.id && explanation;
    });

    expect(after.reasons).toEqual(before.reasons);
    expect(after.attempts).toEqual([
      { ...attempt, placed: { code: "placement_unknown", message: expect.any(String) as string } },
    ]);
  });

  test.each([
    ["cancelled", {}],
    ["deadline_exceeded", { deadlineMs: 3_000 }],
    ["timed_out", { timeoutMs: 100, maxAttempts: 1 }],
  ])("includes the outcome %s and its log entry", async (code, fields) => {
    const id = await submit({ ...LONG_TASK, ...fields });
    if (code === "cancelled") {
      await waitUntilRunning(id);
      await cancel(id);
    }
    await mesh.http.waitUntilFinished(id);

    const { reasons, attempts, leader } = await why(id);

    const { index } = attempts[0]?.ended ?? {};
    expect(attempts[0]?.ended).toMatchObject({ code, term: leader.term });
    expect(reasons).toMatchObject([{ code, index, term: leader.term }]);
  });

  test("includes the log entry that accepted it", async () => {
    const submission = { type: "note" };
    const { id, durability } = await mesh.http.expectOk<SubmittedView>(
      "POST",
      "/tasks",
      submission,
    );
    await mesh.http.waitUntilFinished(id);

    const { accepted, leader } = await why(id);

    expect(accepted).toEqual({ index: durability.index, term: leader.term, traceId: null });
  });

  test("includes a cancellation before it ran", async () => {
    const id = await submit({ delayMs: HOUR_MS });
    await cancel(id);

    const { reasons, attempts } = await why(id);

    expect(attempts).toEqual([]);
    expect(reasons).toMatchObject([{ code: "cancelled", index: expect.any(Number) as number }]);
  });

  test("is available over gRPC from a follower while the task runs", async () => {
    const id = await submit(LONG_TASK);
    await waitUntilRunning(id);
    const follower = await mesh.follower();
    const explanation = await new Promise<WhyTaskResponse>((resolve, reject) => {
      const callOptions = { deadline: Date.now() + 10_000 };
      mesh.at(follower).tasks.whyTask({ id }, new Metadata(), callOptions, (error, response) => {
        if (error === null) resolve(response);
        else reject(error);
      });
    });

    expect(explanation.leaderId).not.toBe(follower);
    expect(explanation.reasons).toMatchObject([{ code: "running" }]);
    expect(explanation.attempts).toMatchObject([
      { fence: explanation.reasons[0]?.index, ended: undefined },
    ]);
    await cancel(id);
  });

  test("includes the drain or loss of its node", async () => {
    const moved = await submit(LONG_TASK);
    const drained = await waitUntilRunning(moved);
    await mesh.http.expectOk("POST", `/workers/${drained}/drain`);
    const second = await waitFor("the task is running on another node", async () => {
      const workerId = await waitUntilRunning(moved);
      return workerId !== drained && workerId;
    });
    mesh.kill(second);
    await waitFor(
      "the second attempt is lost and a third has started",
      async () => (await why(moved)).attempts.length > 2,
    );

    const { attempts } = await why(moved);

    expect(attempts.map(({ ended }) => ended?.code)).toEqual([
      "node_drained",
      // With the short lease of the tests, either can come first.
      expect.stringMatching(/^(lease_run_out|process_exited)$/),
      undefined,
    ]);
    expect(attempts.map(({ workerId }) => workerId).slice(0, 2)).toEqual([drained, second]);
    // One entry can both release the task and reassign it.
    expect(attempts[2]?.fence).toBeGreaterThanOrEqual(attempts[1]?.ended?.index ?? Infinity);
    expect(await reasonCodes(moved)).toEqual(["running"]);
    await cancel(moved);
    await mesh.restart(second);
  });

  test("returns 404 for an unknown task", async () => {
    const path = "/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV/why";
    const { status, body } = await mesh.http.call<ProblemView>("GET", path);

    expect([status, body.code]).toEqual([404, "not_found"]);
  });
});
