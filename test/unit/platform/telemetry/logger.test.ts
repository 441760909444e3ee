import { PassThrough } from "node:stream";
import { expect, onTestFinished, test, vi } from "vitest";
import { createLogger, type Logger } from "../../../../src/platform/telemetry/logger.js";

function recordingLogger(): { logger: Logger; lines: unknown[] } {
  const lines: unknown[] = [];
  const stream = { write: (line: string) => void lines.push(JSON.parse(line)) };
  return { logger: createLogger({ log: { level: "info", format: "json" }, stream }), lines };
}

test("identical lines are written five times per window, then counted", () => {
  vi.useFakeTimers({ toFake: ["setTimeout", "Date"] });
  onTestFinished(() => void vi.useRealTimers());
  const { logger, lines } = recordingLogger();

  for (let copy = 0; copy < 6_000; copy += 1) {
    logger.warn({ peer: "n2" }, "cannot connect");
    vi.advanceTimersByTime(1);
  }
  expect(lines).toHaveLength(5);

  vi.advanceTimersByTime(4_000);
  logger.warn({ peer: "n2" }, "cannot connect");
  vi.useRealTimers();
  expect(lines.slice(5)).toMatchObject([
    { msg: "cannot connect", peer: "n2", repeated: 5_995 },
    { msg: "cannot connect" },
  ]);
});

test("lines that differ in a field, and a task's output, are all written", () => {
  const { logger, lines } = recordingLogger();

  for (let worker = 0; worker < 50; worker += 1) {
    logger.child({ worker }).info("attached");
    logger.info({ taskId: "t1" }, "still working");
  }

  expect(lines).toHaveLength(100);
});

test("the pretty format writes text instead of JSON", async () => {
  const stream = new PassThrough({ encoding: "utf8" });
  const logger = createLogger({ log: { level: "info", format: "pretty" }, stream });

  logger.warn("cannot connect");

  await expect.poll(() => String(stream.read())).toMatch(/^\[[\d:.]+\] .*WARN.*cannot connect/);
});
