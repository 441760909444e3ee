// Tests when the leader stops trusting Redis's state, and how often it restores Redis.
import { describe, expect, test } from "vitest";
import { DivergenceDetector } from "../../../../src/queue/leader/redis-pipeline/redis-sync.js";
import type { ApplyOutcome } from "../../../../src/queue/redis/apply/apply-outcome.js";
import {
  ForeignMeshData,
  UnsupportedLayout,
  RedisRefused,
} from "../../../../src/queue/redis/errors.js";
import { emptyOutcome } from "../../../support/queue/redis/applied-log.js";

const replyError = (message: string): RedisRefused =>
  new RedisRefused(Object.assign(new Error(message), { name: "ReplyError" }));

const contradictionAt = (index: number): ApplyOutcome => ({
  ...emptyOutcome(index),
  contradictions: [{ id: "a", reason: "not-found" }],
});

describe("trust in Redis", () => {
  test("is lost after a script error, until Redis is restored", () => {
    const detector = new DivergenceDetector();
    detector.recordRejection(replyError("WRONGTYPE Operation against a key"), 7);
    expect(detector.divergence).toContain("WRONGTYPE");

    detector.recordRestoreEnd();
    expect(detector.divergence).toBeUndefined();
  });

  test.each([
    replyError("NOPERM this user has no permissions"),
    replyError("ERR The user executing the script can't run this command or subcommand"),
    replyError("ERR ACL failure in script: User u has no permissions to run the 'xadd' command"),
    new ForeignMeshData("other"),
    new UnsupportedLayout(99),
  ])("is kept if the script wrote nothing or marked its partial write: %s", (error) => {
    const detector = new DivergenceDetector();
    detector.recordRejection(error, 7);
    expect(detector.divergence).toBeUndefined();
  });

  test("is withdrawn when Redis contradicts the log, but only once if a restore does not remove the contradiction", () => {
    const detector = new DivergenceDetector();
    expect(detector.isContradicted([emptyOutcome(4), contradictionAt(5)])).toBe(true);
    expect(detector.divergence).toBe("Redis contradicts entry 5 of the log: task a is not-found");
    detector.recordRestoreStart(9);
    detector.recordRestoreEnd();

    expect(detector.isContradicted([contradictionAt(5)])).toBe(false);
    expect(detector.divergence).toBeUndefined();
    expect(detector.isContradicted([contradictionAt(6)])).toBe(true);
  });

  test("backs off between restores until Redis passes the entry that failed", () => {
    const detector = new DivergenceDetector();
    const backoffs: number[] = [];
    for (let time = 0; time < 9; time += 1) {
      detector.recordRejection(replyError("ERR a defect in the script"), 12);
      backoffs.push(detector.backoffMs);
      detector.recordRestoreStart(10);
      detector.recordRestoreEnd();
      detector.recordApplied(11);
    }
    expect(backoffs).toEqual([0, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]);

    detector.recordApplied(12);
    expect(detector.backoffMs).toBe(0);
  });
});
