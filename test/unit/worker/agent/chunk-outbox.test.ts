import { afterEach, expect, test, vi } from "vitest";
import type { AttemptChunks } from "../../../../src/gen/mesh/v1/stream_service.js";
import { ChunkOutbox } from "../../../../src/worker/agent/chunk-outbox.js";

const LARGE = JSON.stringify("x".repeat(65_534));

afterEach(() => vi.useRealTimers());

/** Its calls stay in flight until the test settles them. */
function createOutbox() {
  const calls: { attempts: AttemptChunks[]; resolve(): void; reject(error: Error): void }[] = [];
  const onFailed = vi.fn();
  const outbox = new ChunkOutbox({
    send: (attempts) =>
      new Promise<void>((resolve, reject) => calls.push({ attempts, resolve, reject })),
    onSettled: () => undefined,
    onFailed,
  });
  const call = (index: number) =>
    vi.waitUntil(() => calls[index], { interval: 5, timeout: 10_000 });
  return { outbox, calls, call, onFailed };
}

test("the first chunk is sent immediately, and later ones of all attempts share a call", async () => {
  const { outbox, calls, call } = createOutbox();
  outbox.add("a", 1, 0, "0");
  outbox.add("a", 1, 1, "1");
  outbox.add("b", 2, 0, "2");
  expect(calls).toHaveLength(1);

  calls[0]?.resolve();
  const second = await call(1);

  expect(second.attempts).toEqual([
    { taskId: "a", fence: 1, sequence: 1, chunks: ["1"] },
    { taskId: "b", fence: 2, sequence: 0, chunks: ["2"] },
  ]);
  expect(outbox.has("a")).toBe(true);
  second.resolve();
  await vi.waitUntil(() => !outbox.has("a"));
});

test.each([
  ["count", "1", 1_500, 1_000],
  ["size", LARGE, 20, 16],
])(
  "a call is limited in %s, and the next starts with another attempt",
  async (_, json, count, max) => {
    const { outbox, call } = createOutbox();
    for (let sequence = 0; sequence <= count; sequence += 1) outbox.add("a", 1, sequence, json);
    outbox.add("b", 1, 0, "1");

    (await call(0)).resolve();
    (await call(1)).resolve();

    expect((await call(1)).attempts.map(({ chunks }) => chunks.length)).toEqual([max]);
    expect((await call(2)).attempts).toMatchObject([{ taskId: "b" }, { sequence: max + 1 }]);
    await outbox.stop(0);
  },
);

test("the task that fills the buffer loses its oldest chunks, which leaves a gap", async () => {
  const { outbox, call } = createOutbox();
  outbox.add("small", 1, 0, "0");
  outbox.add("small", 1, 1, "1");
  for (let sequence = 0; sequence < 128; sequence += 1) outbox.add("large", 1, sequence, LARGE);

  (await call(0)).resolve();

  expect((await call(1)).attempts).toMatchObject([{ chunks: ["1"] }, { sequence: 64 }]);
  await outbox.stop(0);
});

test("rejected chunks are dropped with one warning", async () => {
  const { outbox, call, onFailed } = createOutbox();
  for (const sequence of [0, 1]) {
    outbox.add("a", 1, sequence, "1");
    (await call(sequence)).reject(new Error("forbidden"));
  }

  await vi.waitUntil(() => !outbox.has("a"));
  expect(onFailed).toHaveBeenCalledOnce();
});

test("an unavailable mesh holds a report back for a minute at most", () => {
  vi.useFakeTimers();
  const { outbox } = createOutbox();
  outbox.add("a", 1, 0, "0");
  outbox.add("a", 1, 1, "1");

  vi.advanceTimersByTime(60_000);

  expect(outbox.has("a")).toBe(false);
});
