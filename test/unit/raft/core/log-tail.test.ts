// Tests that the in-memory log tail releases the entries that are dropped from it.
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { describe, expect, test } from "vitest";
import { LogTail } from "../../../../src/raft/core/log-tail.js";
import { type Entry, logIndex, term } from "../../../../src/raft/core/types.js";

setFlagsFromString("--expose_gc");
const collectGarbage = runInNewContext("gc") as () => void;

const entry = (index: number): Entry => ({
  index: logIndex(index),
  term: term(1),
  kind: "command",
  data: new Uint8Array(64),
});

/**
 * Builds a tail that keeps `retained` entries after dropping `dropped`. Also returns weak references to the dropped
 * data.
 */
function tailAfterDropping(dropped: number, retained: number) {
  const tail = new LogTail(logIndex(1));
  const data: WeakRef<Uint8Array>[] = [];
  for (let index = 1; index <= dropped + retained; index += 1) {
    const one = entry(index);
    if (index <= dropped) data.push(new WeakRef(one.data));
    tail.push(one);
  }
  for (let count = 0; count < dropped; count += 1) tail.dropFirst();
  return { tail, data };
}

describe("the tail of the log", () => {
  test("keeps no reference to dropped entries", async () => {
    const { tail, data } = tailAfterDropping(100, 10);
    // A WeakRef keeps its target alive until the current event loop turn ends.
    await new Promise((resolve) => setImmediate(resolve));
    collectGarbage();
    expect(data.filter((one) => one.deref() !== undefined)).toEqual([]);
    expect([tail.firstIndex, tail.lastIndex]).toEqual([101, 110]);
  });

  test("returns the right entries after its array is compacted", () => {
    const { tail } = tailAfterDropping(5_000, 3);
    expect(tail.slice(logIndex(5_001), logIndex(5_004)).map(({ index }) => index)).toEqual([
      5_001, 5_002, 5_003,
    ]);
    expect(tail.at(logIndex(5_000))).toBeUndefined();
  });
});
