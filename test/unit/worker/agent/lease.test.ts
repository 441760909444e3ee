import * as fc from "fast-check";
import { describe, expect, test } from "vitest";

import { MAX_OUTSTANDING_KEEPALIVES, WorkerLease } from "../../../../src/worker/agent/lease.js";

describe("WorkerLease", () => {
  test("is not held before the first grant", () => {
    const lease = new WorkerLease();
    lease.recordSent(1, 1_000);
    expect(lease.isHeld(1_000)).toBe(false);
    expect(lease.expiresAtMs()).toBe(Number.NEGATIVE_INFINITY);
  });

  test("starts when the keepalive was sent, not when the response arrived", () => {
    const lease = new WorkerLease();
    lease.recordSent(1, 1_000);
    expect(lease.recordGrant(1, 600)).toBe(true);
    expect(lease.expiresAtMs()).toBe(1_600);
    expect(lease.isHeld(1_599)).toBe(true);
    expect(lease.isHeld(1_600)).toBe(false);
  });

  test("is not extended by a duplicate or unknown response", () => {
    const lease = new WorkerLease();
    lease.recordSent(1, 1_000);
    lease.recordGrant(1, 600);
    expect(lease.recordGrant(1, 9_000)).toBe(false);
    expect(lease.recordGrant(99, 9_000)).toBe(false);
    expect(lease.expiresAtMs()).toBe(1_600);
  });

  test("is not shortened by a response that arrives out of order", () => {
    const lease = new WorkerLease();
    lease.recordSent(1, 1_000);
    lease.recordSent(2, 1_200);
    lease.recordGrant(2, 600);
    expect(lease.recordGrant(1, 600)).toBe(false);
    expect(lease.expiresAtMs()).toBe(1_800);
  });

  test("expires immediately when revoked, and late grants do not restore it", () => {
    const lease = new WorkerLease();
    lease.recordSent(1, 1_000);
    lease.recordGrant(1, 600);
    lease.recordSent(2, 1_100);
    lease.revoke();
    expect(lease.isHeld(1_001)).toBe(false);
    expect(lease.recordGrant(2, 600)).toBe(false);
    expect(lease.isHeld(1_101)).toBe(false);
  });

  test("forgets the oldest keepalives if none gets a response", () => {
    const lease = new WorkerLease();
    for (let sequence = 1; sequence <= MAX_OUTSTANDING_KEEPALIVES + 1; sequence += 1) {
      lease.recordSent(sequence, sequence);
    }
    expect(lease.recordGrant(1, 600)).toBe(false);
    expect(lease.recordGrant(2, 600)).toBe(true);
  });

  test("never outlasts the lease as the leader counts it, whatever the delays", async () => {
    const keepalives = fc.array(
      fc.record({ gapMs: fc.nat(500), thereMs: fc.nat(2_000), backMs: fc.nat(2_000) }),
      { minLength: 1, maxLength: 50 },
    );
    await fc.assert(
      fc.property(keepalives, (plan) => {
        // given keepalives with arbitrary delays in both directions, so that responses are reordered
        const lease = new WorkerLease();
        const leaseMs = 600;
        let nowMs = 0;
        const responses = plan.map(({ gapMs, thereMs, backMs }, index) => {
          nowMs += gapMs;
          lease.recordSent(index + 1, nowMs);
          const grantedAtMs = nowMs + thereMs;
          return { sequence: index + 1, grantedAtMs, arrivesAtMs: grantedAtMs + backMs };
        });
        responses.sort((a, b) => a.arrivesAtMs - b.arrivesAtMs);
        let leaderUntilMs = Number.NEGATIVE_INFINITY;
        for (const response of responses) {
          // when each response arrives
          lease.recordGrant(response.sequence, leaseMs);
          leaderUntilMs = Math.max(leaderUntilMs, response.grantedAtMs + leaseMs);
          // then the lease expires on the node no later than on the leader
          expect(lease.expiresAtMs()).toBeLessThanOrEqual(leaderUntilMs);
        }
      }),
      { numRuns: 200 },
    );
  });
});
