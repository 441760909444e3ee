import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { KnownTokens } from "../../../../src/security/access/known-tokens.js";
import {
  networkOf,
  INVALID_TOKEN_BURST,
  InvalidTokenLimiter,
} from "../../../../src/security/access/rate-limits.js";
import { TestTokens } from "../../../support/tokens.js";

const ATTACKER = "10.0.0.7";
const ID = "4f1c09aa37be";

/** Sends a burst of invalid tokens and returns how many were checked. */
function guess(
  limiter: InvalidTokenLimiter,
  address: string,
  id: string | undefined,
  nowMs: number,
): number {
  return Array.from({ length: 5 * INVALID_TOKEN_BURST }).filter(() => {
    const isThrottled = limiter.check({ address, id }, nowMs) !== undefined;
    return !isThrottled && (limiter.recordFailure({ address, id }, nowMs), true);
  }).length;
}

describe("guesses at one token", () => {
  test("are limited per address to a burst, then one per second", () => {
    const limiter = new InvalidTokenLimiter();

    expect(guess(limiter, ATTACKER, ID, 0)).toBe(INVALID_TOKEN_BURST);
    expect(guess(limiter, ATTACKER, ID, 3_000)).toBe(3);
    expect(guess(limiter, "10.0.0.8", ID, 3_000)).toBe(INVALID_TOKEN_BURST);
    expect(limiter.check({ address: ATTACKER, id: ID }, 3_000)).toMatchObject({
      retryAfterMs: 1_000,
    });
  });

  test("do not block another token from the same address, as behind a proxy", () => {
    const limiter = new InvalidTokenLimiter();
    guess(limiter, ATTACKER, ID, 0);

    expect(limiter.check({ address: ATTACKER, id: "aaaaaaaaaaaa" }, 0)).toBeUndefined();
  });
});

test("unknown tokens get a retry delay after too many attempts", () => {
  const limiter = new InvalidTokenLimiter();
  const results = Array.from({ length: INVALID_TOKEN_BURST + 1 }, () =>
    limiter.recordFailure({ address: ATTACKER, id: undefined }, 0),
  );

  expect(results.filter((result) => result !== undefined)).toEqual([results.at(-1)]);
  expect(results.at(-1)).toMatchObject({ kind: "stranger", retryAfterMs: 1_000 });
});

test.each([
  ["10.0.0.7", "10.0.0.7"],
  ["::ffff:10.0.0.7", "10.0.0.7"],
  ["2001:db8:1:2:3:4:5:6", "2001:db8:1:2"],
  ["2001:db8::1", "2001:db8:0:0"],
  ["::1", "0:0:0:0"],
])("the network of %s is %s", (address, network) => {
  expect(networkOf(address)).toBe(network);
});

describe("while a token is being guessed", () => {
  let tokens: TestTokens;
  let knownTokens: KnownTokens;
  const authenticateFrom = (address: string, token: string) =>
    knownTokens.authenticateToken(() => address, token);

  beforeAll(() => {
    tokens = new TestTokens();
    knownTokens = new KnownTokens({ file: tokens.file });
  });

  afterAll(() => {
    knownTokens.close();
    tokens.remove();
  });

  test("its owner is accepted from another address, and then also from the attacker's", () => {
    const forged = `${tokens.admin.slice(0, -43)}${"A".repeat(43)}`;
    const throttled = Array.from({ length: 1_000 }, () =>
      authenticateFrom(ATTACKER, forged),
    ).filter((result) => result.kind === "stranger" && result.retryAfterMs !== undefined);

    expect(throttled.length).toBeGreaterThan(0);
    expect(authenticateFrom("10.0.0.8", tokens.admin).kind).toBe("granted");
    expect(authenticateFrom(ATTACKER, tokens.admin).kind).toBe("granted");
  });

  test("an expired token is always reported as expired", () => {
    const expiresAt = new Date(Date.now() - 1_000).toISOString();
    const old = tokens.addUntil("old", expiresAt, "read");
    knownTokens.check();
    const results = Array.from({ length: 1_000 }, () => authenticateFrom("10.0.0.9", old));

    expect(results).toEqual(
      results.map(() => ({
        kind: "stranger",
        reason: expect.stringContaining("expired on") as string,
      })),
    );
  });
});
