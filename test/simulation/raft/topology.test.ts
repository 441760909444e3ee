// Tests which links each partition shape cuts.
import { describe, expect, it } from "vitest";
import { isLinkDown, type Shape } from "./topology.js";

const SIZE = 5;

/** Returns the links that are down, formatted as "0-1". */
const downLinks = (shape: Shape): readonly string[] => {
  const links: string[] = [];
  for (let left = 0; left < SIZE; left += 1) {
    for (let right = left + 1; right < SIZE; right += 1) {
      const isDown = isLinkDown(shape, left, right, SIZE);
      expect(isLinkDown(shape, right, left, SIZE)).toBe(isDown);
      if (isDown) links.push(`${left}-${right}`);
    }
  }
  return links;
};

describe("a partition of five servers", () => {
  it.each<[Shape, string]>([
    ["alone", "0-1 0-2 0-3 0-4"],
    ["halves", "0-3 0-4 1-3 1-4 2-3 2-4"],
    ["ring", "0-2 0-3 1-3 1-4 2-4"],
    ["chain", "0-2 0-3 0-4 1-3 1-4 2-4"],
    ["star", "1-2 1-3 1-4 2-3 2-4 3-4"],
    ["link", "0-1"],
  ])("%s cuts exactly %s", (shape, links) => {
    expect(downLinks(shape).join(" ")).toBe(links);
  });
});
