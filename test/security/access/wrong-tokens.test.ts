import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { KnownTokens } from "../../../src/security/access/known-tokens.js";
import { networkOf, WRONG_AT_ONCE, WrongTokens } from "../../../src/security/access/rate-limits.js";
import { TestTokens } from "../../support/tokens.js";

const ATTACKER = "10.0.0.7";
const ID = "4f1c09aa37be";

/** Sends a burst of invalid tokens and returns how many were checked. */
function guess(wrong: WrongTokens, address: string, id: string | undefined, nowMs: number): number {
  return Array.from({ length: 5 * WRONG_AT_ONCE }).filter(() => {
    const isHeldUp = wrong.heldUp({ address, id }, nowMs) !== undefined;
    return !isHeldUp && (wrong.count({ address, id }, nowMs), true);
  }).length;
}

describe("guesses at one token", () => {
  test("are limited per address to a burst, then one per second", () => {
    const wrong = new WrongTokens();

    expect(guess(wrong, ATTACKER, ID, 0)).toBe(WRONG_AT_ONCE);
    expect(guess(wrong, ATTACKER, ID, 3_000)).toBe(3);
    expect(guess(wrong, "10.0.0.8", ID, 3_000)).toBe(WRONG_AT_ONCE);
    expect(wrong.heldUp({ address: ATTACKER, id: ID }, 3_000)).toMatchObject({
      retryAfterMs: 1_000,
    });
  });

  test("do not block another token from the same address, as behind a proxy", () => {
    const wrong = new WrongTokens();
    guess(wrong, ATTACKER, ID, 0);

    expect(wrong.heldUp({ address: ATTACKER, id: "aaaaaaaaaaaa" }, 0)).toBeUndefined();
  });
});

test("unknown tokens get a retry delay after too many attempts", () => {
  const wrong = new WrongTokens();
  const answers = Array.from({ length: WRONG_AT_ONCE + 1 }, () =>
    wrong.count({ address: ATTACKER, id: undefined }, 0),
  );

  expect(answers.filter((answer) => answer !== undefined)).toEqual([answers.at(-1)]);
  expect(answers.at(-1)).toMatchObject({ kind: "stranger", retryAfterMs: 1_000 });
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
  let known: KnownTokens;
  const at = (address: string, token: string) => known.holderAt(() => address, token);

  beforeAll(() => {
    tokens = new TestTokens();
    known = new KnownTokens({ file: tokens.file });
  });

  afterAll(() => {
    known.close();
    tokens.remove();
  });

  test("its owner is accepted from another address, and then also from the attacker's", () => {
    const forged = `${tokens.admin.slice(0, -43)}${"A".repeat(43)}`;
    const refused = Array.from({ length: 1_000 }, () => at(ATTACKER, forged)).filter(
      (answer) => answer.kind === "stranger" && answer.retryAfterMs !== undefined,
    );

    expect(refused.length).toBeGreaterThan(0);
    expect(at("10.0.0.8", tokens.admin).kind).toBe("granted");
    expect(at(ATTACKER, tokens.admin).kind).toBe("granted");
  });

  test("an expired token is always reported as expired", () => {
    const expiresAt = new Date(Date.now() - 1_000).toISOString();
    const old = tokens.addUntil("old", expiresAt, "read");
    known.look();
    const answers = Array.from({ length: 1_000 }, () => at("10.0.0.9", old));

    expect(answers).toEqual(
      answers.map(() => ({
        kind: "stranger",
        reason: expect.stringContaining("expired on") as string,
      })),
    );
  });
});
