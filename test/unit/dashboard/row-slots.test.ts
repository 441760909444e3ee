import { expect, test } from "vitest";
import { slotsOf } from "../../../src/dashboard/components/row-slots.js";

/** Renders the lists in order and returns the slots of each. */
function renderAll(...lists: readonly (readonly string[])[]): readonly (readonly number[])[] {
  let previous: ReadonlyMap<string, number> = new Map();
  return lists.map((keys) => {
    const slots = slotsOf(previous, keys);
    previous = new Map(keys.map((key, at) => [key, slots[at] ?? Number.NaN]));
    return slots;
  });
}

test("new rows reuse the elements of removed rows", () => {
  expect(renderAll(["a", "b", "c"], ["d", "e", "f"])).toEqual([
    [0, 1, 2],
    [0, 1, 2],
  ]);
});

test("a remaining row keeps its element when it moves", () => {
  expect(renderAll(["a", "b", "c"], ["d", "a", "b"], ["e", "d", "a", "b"])).toEqual([
    [0, 1, 2],
    [2, 0, 1],
    [3, 2, 0, 1],
  ]);
});

test("no two rows share an element, however the list changes", () => {
  const letters = ["a", "b", "c", "d", "e", "f", "g", "h"];
  const lists = letters.map((_, at) => letters.slice(at / 2, at + 3).toReversed());
  for (const slots of renderAll(...lists)) expect(new Set(slots).size).toBe(slots.length);
});
