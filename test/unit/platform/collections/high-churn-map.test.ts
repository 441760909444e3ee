import { expect, test } from "vitest";
import { HighChurnMap } from "../../../../src/platform/collections/high-churn-map.js";

test("keeps its entries in insertion order under heavy churn", async () => {
  const map = new HighChurnMap<string, number>();
  const model = new Map<string, number>();
  for (let round = 0; round < 20; round += 1) {
    for (let at = round * 100; at < round * 100 + 100; at += 1) {
      map.set(`${at}`, at);
      model.set(`${at}`, at);
      expect(map.delete(`${at - 50}`)).toBe(model.delete(`${at - 50}`));
    }
    await Promise.resolve();
    expect([...map]).toEqual([...model]);
  }
  expect([map.size, map.has("1999"), map.get("1949")]).toEqual([50, true, undefined]);
});

test("supports deletion during iteration", () => {
  const map = new HighChurnMap<number, number>();
  for (let at = 0; at < 1_000; at += 1) map.set(at, at);

  const seen: number[] = [];
  for (const [at] of map) {
    seen.push(at);
    map.delete(at);
    map.delete(at + 1);
  }

  expect(seen).toHaveLength(500);
  expect(map.size).toBe(0);
});
