import { PassThrough } from "node:stream";
import { setImmediate as nextTurn } from "node:timers/promises";
import { connectivityState } from "@grpc/grpc-js";
import { expect, onTestFinished, test, vi } from "vitest";
import { QueueError } from "../../../../src/contract/errors.js";
import { streamFrom, watchTasks } from "../../../../src/rpc/calls/task-watch.js";
import { statusFrom } from "../../../../src/rpc/transport/status.js";

/** A call on a connection that no longer keeps the process alive. */
async function openStream() {
  vi.useFakeTimers({ toFake: ["setInterval", "clearInterval"] });
  const timers = vi.spyOn(globalThis, "setInterval");
  onTestFinished(() => void vi.restoreAllMocks().useRealTimers());
  const call = Object.assign(new PassThrough({ objectMode: true }), { cancel: () => call.end() });
  const channel = { getConnectivityState: () => connectivityState.READY };
  const pool = { clientsFor: () => ({ tasks: { getChannel: () => channel } }) };
  const abort = new AbortController();
  const messages = streamFrom(pool as never, "n1:1", () => call as never, abort.signal);
  const iterator = messages[Symbol.asyncIterator]();
  const first = iterator.next();
  await nextTurn();
  const holdsProcess = (): boolean =>
    timers.mock.results.some(({ value }) => (value as NodeJS.Timeout).hasRef());
  return { call, abort, iterator, first, holdsProcess };
}

test("a stream keeps the process alive only while a message is awaited", async () => {
  const { call, iterator, first, holdsProcess } = await openStream();
  expect(holdsProcess()).toBe(true);

  call.write("one");
  await first;
  expect(holdsProcess()).toBe(false);

  const second = iterator.next();
  await nextTurn();
  expect(holdsProcess()).toBe(true);
  call.end();
  await second;
  expect(vi.getTimerCount()).toBe(0);
});

test("an abort leaves no timer, even if the stream is never read again", async () => {
  const { call, abort, first } = await openStream();
  call.write("one");
  await first;

  abort.abort();

  expect(vi.getTimerCount()).toBe(0);
});

test.for([
  ["from now on has missed nothing", undefined, "changes"],
  ["from a position has missed changes", { index: 1, position: 0 }, "reset"],
] as const)("if a node lacks the first events, a watch %s", async ([, from, kind]) => {
  const gone = new QueueError("events_gone", "no longer retained", { oldestIndex: 5 });
  const failure = Object.assign(
    new Error("gone"),
    statusFrom(gone, { error: vi.fn() } as never, ""),
  );
  const calls = [0, 1].map(() =>
    Object.assign(new PassThrough({ objectMode: true }), { cancel: vi.fn() }),
  );
  const open = vi.fn(() => {
    const call = calls.shift();
    if (calls.length === 1) setImmediate(() => call?.destroy(failure));
    else call?.write({ changes: [], index: 9, position: 0 });
    return call;
  });
  const channel = { getConnectivityState: () => connectivityState.READY };
  const deps = {
    pool: { clientsFor: () => ({ tasks: { getChannel: () => channel, watchTasks: open } }) },
    peers: { pickForReads: () => "n1:1", avoid: vi.fn() },
    leaders: { leader: "n1:1", invalidate: vi.fn(), outage: { leftMs: () => 1 } },
  };
  const request = { ids: [], type: "", queue: "", from };

  const watch = watchTasks(deps as never, request, new AbortController().signal)[
    Symbol.asyncIterator
  ]();
  onTestFinished(async () => {
    await watch.return?.();
  });

  expect(await watch.next()).toMatchObject({ value: { kind } });
  expect(open).toHaveBeenLastCalledWith(expect.objectContaining({ fromIndex: from?.index }));
});
