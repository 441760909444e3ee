import { expect, test } from "vitest";
import { PassingMap } from "../../../src/platform/collections/passing-map.js";

test("keeps its entries in insertion order under heavy churn", async () => {
  const map = new PassingMap<string, number>();
  const plain = new Map<string, number>();
  for (let turn = 0; turn < 20; turn += 1) {
    for (let at = turn * 100; at < turn * 100 + 100; at += 1) {
      map.set(`${at}`, at);
      plain.set(`${at}`, at);
      expect(map.delete(`${at - 50}`)).toBe(plain.delete(`${at - 50}`));
    }
    await Promise.resolve();
    expect([...map]).toEqual([...plain]);
  }
  expect([map.size, map.has("1999"), map.get("1949")]).toEqual([50, true, undefined]);
});

test("supports deletion during iteration", () => {
  const map = new PassingMap<number, number>();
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
