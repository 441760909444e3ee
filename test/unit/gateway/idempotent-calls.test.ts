// Tests that calls handled by the gateway itself run once per idempotency key, regardless of clock changes.
import type { FastifyRequest } from "fastify";
import { afterEach, expect, test, vi } from "vitest";
import { IdempotentCalls } from "../../../src/gateway/http/idempotency.js";

const MINUTE_MS = 60_000;
const request = {
  ...{ headers: { "idempotency-key": "cut" }, method: "POST", url: "/chaos/cut" },
  raw: { rawHeaders: ["Idempotency-Key", "cut"] },
  ...{ query: {}, body: { a: "n1", b: "n2" } },
} as unknown as FastifyRequest;

afterEach(() => void vi.useRealTimers());

test.each([-24 * 60, 60])(
  "a key lasts ten minutes even if the clock jumps by %i minutes",
  async (byMinutes) => {
    vi.useFakeTimers({ toFake: ["Date", "performance"] });
    const calls = new IdempotentCalls();
    const action = vi.fn(() => Promise.resolve("done"));
    await calls.runOnce(request, action);
    vi.setSystemTime(Date.now() + byMinutes * MINUTE_MS);

    vi.advanceTimersByTime(9 * MINUTE_MS);
    await calls.runOnce(request, action);
    expect(action).toHaveBeenCalledTimes(1);
    vi.advanceTimersByTime(2 * MINUTE_MS);
    await calls.runOnce(request, action);
    expect(action).toHaveBeenCalledTimes(2);
  },
);
