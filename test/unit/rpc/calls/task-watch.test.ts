import { PassThrough } from "node:stream";
import { setImmediate as nextTurn } from "node:timers/promises";
import { connectivityState } from "@grpc/grpc-js";
import { expect, onTestFinished, test, vi } from "vitest";
import { streamFrom } from "../../../../src/rpc/calls/task-watch.js";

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
