// Tests that the gateway and the node enforce the same limits.
import { ulid } from "ulid";
import { expect, test } from "vitest";
import { SUBMISSION_LIMITS as MAX } from "../../../src/contract/input/request-limits.js";
import { submissionFrom } from "../../../src/gateway/submissions/submission-schema.js";
import { defineTask } from "../../../src/contract/input/define-task.js";
import { BACKOFF, NOW_MS } from "../../support/queue-fixtures.js";

const context = {
  backoff: { type: "exponential", delayMs: 1_000, maxMs: 60_000, jitter: 0.2 },
  idempotencyKey: undefined,
  traceparent: undefined,
} as const;
const defaults = { maxAttempts: 3, backoff: BACKOFF, maxDataBytes: 100 };

const validateAtGateway = (body: object) => submissionFrom({ type: "process", ...body }, context);
const validateAtNode = (body: object) =>
  defineTask({ ...validateAtGateway({}), ...body }, ulid(), NOW_MS, defaults);

const LIMITS: readonly (readonly [string, (excess: number) => object])[] = [
  ["type", (excess) => ({ type: "t".repeat(MAX.typeLength + excess) })],
  ["priority", (excess) => ({ priority: MAX.priority + excess })],
  ["maxAttempts", (excess) => ({ maxAttempts: MAX.attempts + excess })],
  ["timeoutMs", (excess) => ({ timeoutMs: MAX.attemptMs + excess })],
  ["delayMs", (excess) => ({ delayMs: MAX.aheadMs + excess })],
  ["deadlineMs", (excess) => ({ deadlineMs: MAX.aheadMs + excess })],
  ["idempotencyKey", (excess) => ({ idempotencyKey: "k".repeat(MAX.keyLength + excess) })],
  ["uniqueKey", (excess) => ({ uniqueKey: "k".repeat(MAX.keyLength + excess) })],
  ["requires", (excess) => ({ requires: Array.from({ length: MAX.labels + excess }, () => "l") })],
  ["requires", (excess) => ({ requires: ["l".repeat(MAX.typeLength + excess)] })],
  ["after", (excess) => ({ after: Array<string>(MAX.dependencies + excess).fill(ulid()) })],
  ["backoff", (excess) => ({ backoff: { ...context.backoff, maxMs: MAX.attemptMs + excess } })],
];

test.each(LIMITS)(
  "the gateway and the node accept %s up to its limit and reject it beyond",
  (_field, body) => {
    expect(() => validateAtGateway(body(0))).not.toThrow();
    expect(() => validateAtNode(body(0))).not.toThrow();
    expect(() => validateAtGateway(body(1))).toThrow();
    expect(() => validateAtNode(body(1))).toThrow();
  },
);
