// Table-driven tests of quorum arithmetic. Each letter is a voter. A number is its match index, and a vote is +
// (granted), - (denied) or . (pending).
import * as fc from "fast-check";
import { describe, expect, it } from "vitest";
import { quorumIndex, quorumVote } from "../../../../src/raft/core/quorum/joint.js";
import { majorityIndex, majorityVote } from "../../../../src/raft/core/quorum/majority.js";
import { nodeId } from "../../../../src/raft/core/index.js";
import type { NodeId } from "../../../../src/raft/core/index.js";

const voters = (names: string): NodeId[] => names.split("").map(nodeId);

function matchIndexesOf(names: string, values: string): (id: NodeId) => number {
  const numbers = values.split(" ").filter((value) => value !== "");
  return (id) => Number(numbers[names.indexOf(id)] ?? 0);
}

function votesOf(names: string, marks: string): (id: NodeId) => boolean | undefined {
  return (id) => {
    const mark = marks[names.indexOf(id)];
    return mark === "+" ? true : mark === "-" ? false : undefined;
  };
}

function rows(table: string): string[][] {
  return table
    .trim()
    .split("\n")
    .map((line) => line.split("|").map((cell) => cell.trim()));
}

describe("a majority", () => {
  it.each(
    rows(`
      A       | 5           | 5
      AB      | 5 3         | 3
      ABC     | 5 3 4       | 4
      ABC     | 5 0 0       | 0
      ABC     | 0 7 7       | 7
      ABCD    | 9 8 7 6     | 7
      ABCDE   | 9 8 7 6 5   | 7
      ABCDE   | 9 9 9 0 0   | 9
      ABCDE   | 9 9 0 0 0   | 0
      ABCDEFG | 1 2 3 4 5 6 7 | 4
    `),
  )("of %s at %s has reached %s", (names = "", values = "", expected = "") => {
    expect(majorityIndex(voters(names), matchIndexesOf(names, values))).toBe(Number(expected));
  });

  it.each(
    rows(`
      A     | .     | pending
      A     | +     | won
      A     | -     | lost
      AB    | +.    | pending
      AB    | +-    | lost
      ABC   | +..   | pending
      ABC   | ++.   | won
      ABC   | +-.   | pending
      ABC   | +--   | lost
      ABCD  | ++..  | pending
      ABCD  | ++--  | lost
      ABCDE | ++--. | pending
      ABCDE | ++--+ | won
      ABCDE | +---. | lost
    `),
  )("of %s with votes %s gives %s", (names = "", marks = "", expected = "") => {
    expect(majorityVote(voters(names), votesOf(names, marks))).toBe(expected);
  });

  it("of no voters agrees to everything", () => {
    expect(majorityIndex([], () => 0)).toBe(Infinity);
    expect(majorityVote([], () => undefined)).toBe("won");
  });
});

describe("a joint quorum", () => {
  it.each(
    rows(`
      ABC | CDE | 5 5 0 0 0 | 0
      ABC | CDE | 5 5 0 4 4 | 4
      ABC | CDE | 5 0 3 3 9 | 3
      A   | B   | 7 4       | 4
      ABC |     | 5 4 3     | 4
    `),
  )(
    "of %s and %s at %s has reached %s",
    (incoming = "", outgoing = "", values = "", expected = "") => {
      const names = [...new Set(incoming + outgoing)].sort().join("");
      const quorum = { incoming: voters(incoming), outgoing: voters(outgoing) };
      expect(quorumIndex(quorum, matchIndexesOf(names, values))).toBe(Number(expected));
    },
  );

  it.each(
    rows(`
      ABC | CDE | ++... | pending
      ABC | CDE | +++.. | pending
      ABC | CDE | +.++. | won
      ABC | CDE | --+++ | lost
      ABC | CDE | +++-- | lost
      ABC | CDE | ..-+. | pending
    `),
  )(
    "of %s and %s with votes %s gives %s",
    (incoming = "", outgoing = "", marks = "", expected = "") => {
      const quorum = { incoming: voters(incoming), outgoing: voters(outgoing) };
      expect(quorumVote(quorum, votesOf("ABCDE", marks))).toBe(expected);
    },
  );

  it("has the same index as a brute-force count of voters", async () => {
    const voterSet = fc.uniqueArray(fc.constantFrom(..."ABCDEFGHI".split("")), { maxLength: 7 });
    const values = fc.array(fc.nat(9), { minLength: 9, maxLength: 9 });
    await fc.assert(
      fc.property(voterSet, voterSet, values, (incoming, outgoing, matchIndexes) => {
        fc.pre(incoming.length > 0);
        const matchIndexOf = (id: string) => matchIndexes["ABCDEFGHI".indexOf(id)] ?? 0;
        const quorum = { incoming: incoming.map(nodeId), outgoing: outgoing.map(nodeId) };
        const hasMajority = (half: string[], index: number) =>
          half.length === 0 ||
          half.filter((id) => matchIndexOf(id) >= index).length * 2 > half.length;
        const best = [9, 8, 7, 6, 5, 4, 3, 2, 1, 0].find(
          (index) => hasMajority(incoming, index) && hasMajority(outgoing, index),
        );
        expect(quorumIndex(quorum, matchIndexOf)).toBe(best);
      }),
    );
  });
});
