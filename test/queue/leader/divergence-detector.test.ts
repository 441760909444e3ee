// Tests when the leader stops trusting Redis's state, and how often it restores Redis.
import { describe, expect, test } from "vitest";
import { DivergenceDetector } from "../../../src/queue/leader/redis-sync.js";
import type { ApplyOutcome } from "../../../src/queue/redis/apply/apply-outcome.js";
import { ForeignQueue, LaterLayout, RedisRefused } from "../../../src/queue/redis/errors.js";
import { emptyOutcome } from "../redis/applied-log.js";

const replied = (message: string): RedisRefused =>
  new RedisRefused(Object.assign(new Error(message), { name: "ReplyError" }));

const contradicted = (index: number): ApplyOutcome => ({
  ...emptyOutcome(index),
  contradictions: [{ id: "a", reason: "not-found" }],
});

describe("trust in Redis", () => {
  test("is lost after a script error, until Redis is restored", () => {
    const detector = new DivergenceDetector();
    detector.rejected(replied("WRONGTYPE Operation against a key"), 7);
    expect(detector.divergence).toContain("WRONGTYPE");

    detector.restored();
    expect(detector.divergence).toBeUndefined();
  });

  test.each([
    replied("NOPERM this user has no permissions"),
    replied("ERR The user executing the script can't run this command or subcommand"),
    replied("ERR ACL failure in script: User u has no permissions to run the 'xadd' command"),
    new ForeignQueue("other"),
    new LaterLayout(99),
  ])("is kept if the script wrote nothing or marked its partial write: %s", (error) => {
    const detector = new DivergenceDetector();
    detector.rejected(error, 7);
    expect(detector.divergence).toBeUndefined();
  });

  test("is lost after a contradiction, but not again if the same one survives the restore", () => {
    const detector = new DivergenceDetector();
    expect(detector.isContradicted([emptyOutcome(4), contradicted(5)])).toBe(true);
    expect(detector.divergence).toBe("Redis contradicts entry 5 of the log: task a is not-found");
    detector.restoring(9);
    detector.restored();

    expect(detector.isContradicted([contradicted(5)])).toBe(false);
    expect(detector.divergence).toBeUndefined();
    expect(detector.isContradicted([contradicted(6)])).toBe(true);
  });

  test("backs off between restores until Redis passes the entry that failed", () => {
    const detector = new DivergenceDetector();
    const pauses: number[] = [];
    for (let time = 0; time < 9; time += 1) {
      detector.rejected(replied("ERR a defect in the script"), 12);
      pauses.push(detector.backoffMs);
      detector.restoring(10);
      detector.restored();
      detector.reached(11);
    }
    expect(pauses).toEqual([0, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]);

    detector.reached(12);
    expect(detector.backoffMs).toBe(0);
  });
});
