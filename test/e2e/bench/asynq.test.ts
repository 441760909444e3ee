// Builds the Asynq program as the benchmarks do, and checks that it implements their queue interface.
import { expect, onTestFinished, test, vi } from "vitest";
import { Asynq } from "../../../bench/systems/asynq.js";
import { buildAsynq } from "../../../bench/systems/asynq-process.js";

/** Go also has to compile a Redis client. */
const BUILD_TIMEOUT_MS = 600_000;

test(
  "Asynq runs submitted tasks and reports their completions",
  { timeout: BUILD_TIMEOUT_MS },
  async (context) => {
    // Do not download missing modules or toolchains. `.ci/release` does that.
    vi.stubEnv("GOPROXY", "off");
    vi.stubEnv("GOTOOLCHAIN", "local");
    onTestFinished(() => void vi.unstubAllEnvs());
    const buildError = await buildAsynq();
    if (buildError !== undefined)
      context.skip("Go with the modules of bench/systems/asynq is missing");
    const asynq = await Asynq.start({ redisSync: "everysec", concurrency: 5, workers: 2 });
    onTestFinished(() => asynq.stop());

    await asynq.submit(1, { type: "process", data: "first" });
    await asynq.idle();
    await asynq.submit(40);
    await asynq.run({ type: "sleep", data: { ms: 1 } });
    await asynq.idle();

    const completed = await asynq.completions(100);
    expect(completed).toHaveLength(42);
    expect(completed.at(-1)?.data).toBe("first");
    expect(completed.filter(({ data }) => data === "Hello World")).toHaveLength(40);
  },
);
