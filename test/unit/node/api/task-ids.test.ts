import { decodeTime, isValid } from "ulid";
import { describe, expect, it } from "vitest";
import { createTaskIdGenerator } from "../../../../src/rpc/transport/task-ids.js";

describe("createTaskIdGenerator", () => {
  it("generates strictly increasing ULIDs with the current time", () => {
    const next = createTaskIdGenerator();
    const before = Date.now();
    const ids = Array.from({ length: 1_000 }, next);
    expect(ids.every(isValid)).toBe(true);
    expect(ids).toEqual([...new Set(ids)].sort());
    expect(decodeTime(ids[0] ?? "")).toBeGreaterThanOrEqual(before);
  });

  it("starts each generator at a random value that uses the whole alphabet", () => {
    const firsts = Array.from({ length: 200 }, () => createTaskIdGenerator()().slice(10));
    expect(new Set(firsts).size).toBe(200);
    expect(new Set(firsts.join("")).size).toBe(32);
  });
});
