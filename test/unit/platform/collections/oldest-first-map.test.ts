import * as fc from "fast-check";
import { describe, expect, it } from "vitest";
import { OldestFirstMap } from "../../../../src/platform/collections/oldest-first-map.js";

describe("OldestFirstMap", () => {
  it("behaves like a Map whose first entry is removed, for any sequence of operations", async () => {
    const step = fc.oneof(
      fc.record({ kind: fc.constant("set" as const), key: fc.nat(20) }),
      fc.record({ kind: fc.constant("renew" as const), key: fc.nat(20) }),
      fc.constant({ kind: "take" as const }),
      fc.constant({ kind: "clear" as const }),
    );
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 300 }), (steps) => {
        const map = new OldestFirstMap<number, number>();
        const model = new Map<number, number>();
        steps.forEach((operation, index) => {
          if (operation.kind === "set") {
            map.set(operation.key, index);
            model.set(operation.key, index);
          } else if (operation.kind === "renew") {
            map.renew(operation.key, index);
            model.delete(operation.key);
            model.set(operation.key, index);
          } else if (operation.kind === "take") {
            const [first] = model;
            expect(map.takeOldest()).toBe(first?.[1]);
            if (first !== undefined) model.delete(first[0]);
          } else {
            map.clear();
            model.clear();
          }
          expect(map.size).toBe(model.size);
          for (let key = 0; key <= 20; key += 1) {
            expect([map.has(key), map.get(key)]).toEqual([model.has(key), model.get(key)]);
          }
        });
      }),
    );
  });
});
