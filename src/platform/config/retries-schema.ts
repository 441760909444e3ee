// Retries in the configuration: of attempts that failed, and of tasks that lost their node.
import { z } from "zod";
import { milliseconds } from "./value-types.js";

const backoff = z
  .strictObject({
    type: z
      .enum(["exponential", "fixed"])
      .default("exponential")
      .describe("Retry backoff strategy."),
    delayMs: milliseconds(0, 86_400_000).default(1_000).describe("Delay before the first retry."),
    maxMs: milliseconds(0, 86_400_000)
      .default(60_000)
      .describe("Maximum retry delay, excluding jitter."),
    jitter: z
      .number()
      .min(0)
      .max(1)
      .default(0.2)
      .describe("Maximum random jitter, as a fraction of the delay."),
  })
  .prefault({});

const lossDelay = z
  .strictObject({
    delayMs: milliseconds(0, 86_400_000)
      .default(1_000)
      .describe(
        "Retry delay after a task loses its node a second time; it doubles with each " +
          "further loss. The first loss is retried immediately.",
      ),
    maxDelayMs: milliseconds(0, 86_400_000)
      .default(60_000)
      .describe("Maximum retry delay after a node loss."),
  })
  .prefault({});

export const retries = z
  .strictObject({
    maxAttempts: z
      .int()
      .min(1)
      .max(1_000)
      .default(3)
      .describe("Default maximum attempts per task, including the first."),
    backoff,
    maxLosses: z
      .int()
      .min(1)
      .max(1_000)
      .default(5)
      .describe(
        "Mark a task dead after this many nodes exit or disappear while running it, since " +
          "it may be crashing them.",
      ),
    maxLapses: z
      .int()
      .min(1)
      .max(1_000)
      .default(50)
      .describe(
        "Mark a task dead after this many lease expirations on nodes that stayed alive, " +
          "since it may be blocking them.",
      ),
    lossDelay,
  })
  .prefault({});
