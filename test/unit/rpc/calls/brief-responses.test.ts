// Tests that callers see the same results whether the leader returns full tasks, as the previous release does,
// or brief responses. Messages pass through the wire encoding.
import { Metadata } from "@grpc/grpc-js";
import { TracerProvider } from "@opentelemetry/sdk-trace";
import { ulid } from "ulid";
import { describe, expect, test } from "vitest";
import { ScopedCaller } from "../../../../src/node/api/scoping/caller.js";
import { TASK_RULES } from "../../../../src/node/api/scoping/task-rules.js";
import { batchSender, SubmissionBatcher } from "../../../../src/rpc/calls/submission-batcher.js";
import type { MeshCaller } from "../../../../src/rpc/calls/mesh-caller.js";
import { submissionOf } from "../../../../src/rpc/calls/submission.js";
import { submittedJson } from "../../../../src/gateway/submissions/submission-http.js";
import { JsonBody } from "../../../../src/gateway/http/json-body.js";
import { submissionFrom } from "../../../../src/gateway/submissions/submission-schema.js";
import {
  type SubmitTaskRequest,
  SubmitTasksRequest,
  SubmitTasksResponse,
} from "../../../../src/gen/mesh/v1/task_service.js";
import { CallSpans } from "../../../../src/node/tracing/call-spans.js";
import { NOW_MS } from "../../../support/queue-fixtures.js";
import { submissionsLeader } from "../../../support/submissions-leader.js";

type SubmitHandler = (request: SubmitTasksRequest) => Promise<SubmitTasksResponse>;
/** Middleware between a caller and the leader. */
type Middleware = (leader: SubmitHandler) => SubmitHandler;

const TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const RUNNING_TYPE = "begins-at-once";
/** Fixed ids, so that every leader receives the same ones. */
const IDS = Array.from({ length: 100 }, (_, index) => ulid(index));
const [FIRST = "", OTHER = ""] = IDS;

const HTTP_BODIES: readonly object[] = [
  { type: "process" },
  { type: "process", data: "Hello World" },
  { type: "other", data: { nested: [1, null, { "ä \u2028": '\ud83d\ude00\\"' }], big: 1e300 } },
  { type: 'quoted " type', data: JSON.parse('{"__proto__": 1, "2": 0, "1": -0.5}') as unknown },
  { type: "process", data: "" },
  { type: "process", queue: "mails", priority: "high" },
  { type: "process", queue: "mails", priority: 8, data: [] },
  { type: "process", queue: "default", priority: 5, maxAttempts: 3, timeoutMs: 0 },
  { type: "process", maxAttempts: 7, timeoutMs: 500 },
  { type: "process", backoff: { type: "fixed", delayMs: 5 } },
  { type: "process", backoff: { type: "fixed", delayMs: 5 } },
  { type: "process", delayMs: 60_000 },
  { type: "process", delayMs: 60_000, data: 1 },
  { type: "process", runAt: NOW_MS + 60_000 },
  { type: "process", runAt: 0 },
  { type: "process", deadlineMs: 9_000 },
  { type: "process", deadlineMs: 9_000, data: false },
  { type: "process", requires: ["gpu", "a b"] },
  { type: "process", metadata: { order: "1042", "7": "x", constructor: "y" } },
  { type: "process", idempotencyKey: "a" },
  { type: "process", idempotencyKey: "a", data: "differs" },
  { type: "process", uniqueKey: "u" },
  { type: "process", uniqueKey: "u", data: "differs" },
  { type: "process", uniqueKey: "v" },
  { type: "process", after: [FIRST, OTHER, FIRST] },
  { type: "process", after: [FIRST], onDependencyFailure: "run" },
  { type: "refused" },
  { type: "process", deadlineMs: 5, delayMs: 10 },
  { type: RUNNING_TYPE },
  { type: RUNNING_TYPE, data: "on the same node" },
  { type: RUNNING_TYPE, data: "of another queue", queue: "mails" },
  { type: "process", data: "last" },
];

/** Returns submissions with ids, as MeshCalls assigns them. */
function submissions(): SubmitTaskRequest[] {
  const backoff = { type: "exponential", delayMs: 1_000, maxMs: 60_000, jitter: 0.25 } as const;
  const context = { backoff, idempotencyKey: undefined };
  const overHttp = HTTP_BODIES.map((body, index) =>
    submissionFrom(new JsonBody(JSON.stringify(body)), {
      ...context,
      traceparent: index % 2 === 0 ? TRACEPARENT : undefined,
    }),
  );
  const fromSdk = [
    submissionOf("process", "null", {}),
    submissionOf("process", ' { "a" : 1 } ', { traceparent: TRACEPARENT }),
    { ...submissionOf("process", "1", {}), parent: FIRST },
    { ...submissionOf("process", "2", {}), parent: FIRST },
  ];
  return [...overHttp, ...fromSdk].map((item, index) => ({ ...item, id: IDS[index] ?? "" }));
}

/** Sends every submission twice. Returns what the caller sees for each, and the number of brief responses. */
async function visibleResults(
  middleware: Middleware,
): Promise<{ readonly texts: string[]; readonly brief: number }> {
  const leader = submissionsLeader(RUNNING_TYPE);
  let brief = 0;
  const handle = middleware(async (request) => {
    const results = await leader.submit(request);
    brief += results.filter(({ outcome }) => outcome?.$case === "like").length;
    return { results };
  });
  const call = async ({ request }: { request: (sentBefore: boolean) => SubmitTasksRequest }) => {
    const sent = SubmitTasksRequest.encode(request(false)).finish();
    const response = await handle(SubmitTasksRequest.decode(sent));
    return SubmitTasksResponse.decode(SubmitTasksResponse.encode(response).finish());
  };
  const inLogTime = (send: (logTimeOf: (ms: number) => number) => unknown): unknown =>
    send((ms) => ms);
  const caller = { call, inLogTime } as unknown as Pick<MeshCaller, "call" | "inLogTime">;
  const batcher = new SubmissionBatcher(batchSender(caller));
  const items = submissions();
  // Half keep their id. The others get a new id, so only their keys can deduplicate them.
  const resent = items.map((item, index) =>
    index % 2 === 0 ? item : { ...item, id: IDS.at(-index) ?? "" },
  );
  const outcomes = [...(await batcher.add(items)), ...(await batcher.add(resent))];
  const texts = outcomes.map((outcome, index) =>
    outcome.$case === "submitted"
      ? `${outcome.value.created} ${submittedJson(outcome.value, [...items, ...resent][index] as never)}`
      : String(outcome.error),
  );
  return { texts, brief };
}

/** A leader or forwarding node that does not support brief responses. */
const oldNode: Middleware = (leader) => (request) => leader({ ...request, brief: undefined });

/** A scoped caller that may submit but not read payloads. */
const scoped: Middleware = (leader) => async (request) => {
  const caller = new ScopedCaller({ queues: "all", payloads: new Set(["mails"]) }, () =>
    Promise.reject(new Error("unexpected task lookup")),
  );
  const { submitTasks } = TASK_RULES;
  const forward = (_method: string, requested: unknown): unknown =>
    leader(requested as SubmitTasksRequest);
  return caller.redact(await submitTasks(request, caller, forward as never));
};

/** The node creates spans for a client that sends none. */
const traced: Middleware = (leader) => {
  const tracer = new TracerProvider().getTracer("test");
  const tracing = { tracer, setNextSpanId: () => undefined, close: () => Promise.resolve() };
  const { signal } = new AbortController();
  const context = { signal, deadlineMs: Infinity, metadata: new Metadata() };
  const submit = new CallSpans(tracing).submitMany(leader);
  return (request) => submit(request, context);
};

describe("a submission that requests a brief response", () => {
  test("looks the same as with a full response", async () => {
    const full = await visibleResults(oldNode);
    const briefResult = await visibleResults((leader) => leader);

    expect(briefResult.texts).toEqual(full.texts);
    expect(full.brief).toBe(0);
    expect(briefResult.brief).toBeGreaterThan(10);
  });

  test.each([
    { who: "a caller that cannot read payloads", way: scoped },
    { who: "a client whose spans the node creates", way: traced },
  ])("gets a full response for $who", async ({ way: middleware }) => {
    const full = await visibleResults((leader) => middleware(oldNode(leader)));
    const requested = await visibleResults(middleware);

    expect(requested.texts).toEqual(full.texts);
    expect(requested.brief).toBe(0);
  });
});
