// Tests how the readers of streams share calls, and what they do after a failure.
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { ReadStreamsRequest, StreamPage } from "../../../../src/gen/mesh/v1/stream_service.js";
import { MeshRejection, unavailable } from "../../../../src/rpc/calls/mesh-rejection.js";
import { StreamReader } from "../../../../src/rpc/calls/stream-reader.js";
import { localProblem } from "../../../../src/rpc/transport/status.js";

interface Call extends ReadStreamsRequest {
  readonly signal: AbortSignal;
  /** Responds with these changes, by task ID. The other streams have nothing new. */
  respond(changes: Readonly<Record<string, Partial<StreamPage>>>): void;
  fail(error: unknown): void;
}

let calls: Call[];
let reader: StreamReader;
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["performance"] });
  calls = [];
  reader = new StreamReader({
    readStreams: (request, signal) =>
      new Promise((resolve, fail) => {
        const respond: Call["respond"] = (changes) =>
          resolve({
            pages: request.streams.map(({ id, after }) => ({
              items: [],
              cursor: after,
              ended: false,
              ...changes[id],
            })),
          });
        calls.push({ ...request, signal, respond, fail });
      }),
  });
});
afterEach(() => vi.useRealTimers());

async function nextCall(): Promise<Call> {
  await expect.poll(() => calls.length, { interval: 2, timeout: 10_000 }).toBeGreaterThan(0);
  return calls.shift() as Call;
}

const open = (id: string, signal = new AbortController().signal) =>
  reader.pages({ id, after: "", descendants: false }, signal);

async function cursorsOf(pages: AsyncIterable<StreamPage>): Promise<string[]> {
  const cursors: string[] = [];
  for await (const { cursor } of pages) cursors.push(cursor);
  return cursors;
}

test("readers share calls, until one has been idle for a while", async () => {
  for (const id of ["busy", "idle"]) void cursorsOf(open(id));
  (await nextCall()).respond({ busy: { cursor: "1" } });
  const shared = await nextCall();
  expect(shared.streams).toHaveLength(2);

  vi.advanceTimersByTime(2_000);
  shared.respond({ busy: { cursor: "2" } });

  expect([(await nextCall()).streams.length, (await nextCall()).streams.length]).toEqual([1, 1]);
});

test("a reader that has not consumed its page makes no call", async () => {
  const first = open("slow").next();
  void cursorsOf(open("fast"));
  (await nextCall()).respond({ slow: { cursor: "1" } });
  await first;

  expect((await nextCall()).streams).toMatchObject([{ id: "fast" }]);
});

test("a call is cancelled once all of its readers have left", async () => {
  const [first, second] = [new AbortController(), new AbortController()];
  const ended = Promise.allSettled(
    [first, second].map(({ signal }) => cursorsOf(open("a", signal))),
  );
  const { signal } = await nextCall();

  first.abort("first");
  expect(signal.aborted).toBe(false);
  second.abort("second");

  expect(signal.aborted).toBe(true);
  expect(await ended).toMatchObject([{ reason: "first" }, { reason: "second" }]);
});

test("only the first read fails in an outage, and a later one resumes at its cursor", async () => {
  const outage = unavailable("no_node", "no node");
  const failed = cursorsOf(open("a"));
  (await nextCall()).fail(outage);
  await expect(failed).rejects.toBe(outage);

  const resumed = cursorsOf(open("a"));
  (await nextCall()).respond({ a: { cursor: "1" } });
  (await nextCall()).fail(outage);
  const retry = await nextCall();
  retry.respond({ a: { cursor: "2", ended: true } });

  expect(retry.streams).toMatchObject([{ after: "1" }]);
  expect(await resumed).toEqual(["1", "2"]);
});

test("a reader fails if its task is removed", async () => {
  const read = cursorsOf(open("a"));
  (await nextCall()).respond({});
  (await nextCall()).respond({ a: { problem: localProblem("gone", "not_found", 404) } });

  await expect(read).rejects.toBeInstanceOf(MeshRejection);
});
