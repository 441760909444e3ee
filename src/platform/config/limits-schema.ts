// Section `limits` of the configuration.
import { z } from "zod";
import { milliseconds } from "./value-types.js";

export const limits = z
  .strictObject({
    bodyBytes: z
      .int()
      .min(1_024)
      .max(67_108_864)
      .default(1_048_576)
      .describe("Maximum request body size; larger requests return 413."),
    batchBodyBytes: z
      .int()
      .min(1_024)
      .max(268_435_456)
      .default(33_554_432)
      .describe("Maximum body size for POST /tasks/batch."),
    bodiesBytes: z
      .int()
      .min(1_048_576)
      .max(4_294_967_296)
      .default(67_108_864)
      .describe(
        "Maximum total bytes of request bodies that a gateway buffers. Further requests " +
          "wait, and return 503 after 10 s. One eighth is reserved for bodies of up to 16 " +
          "KiB. Each body uses several times its size in memory. Responses in flight have a " +
          "separate limit of the same size.",
      ),
    batchItems: z
      .int()
      .min(1)
      .max(10_000)
      .default(10_000)
      .describe("Maximum items per batch; larger batches return 422."),
    waitMs: milliseconds(0, 600_000).default(60_000).describe("Maximum `wait` for a read."),
    eventClients: z
      .int()
      .min(0)
      .max(10_000)
      .default(256)
      .describe("Maximum concurrent GET /events clients per gateway; further requests return 503."),
    unappliedBytes: z
      .int()
      .min(1_048_576)
      .max(4_294_967_296)
      .default(134_217_728)
      .describe(
        "Maximum committed data not yet written to Redis; above it, submissions return 503.",
      ),
  })
  .prefault({});
