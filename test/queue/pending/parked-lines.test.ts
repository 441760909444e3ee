// Backlogs larger than the leader's memory, while workers come and go.
import fc from "fast-check";
import { expect, test } from "vitest";
import { PendingSet } from "../../../src/queue/pending/pending-set.js";
import type { PendingTask } from "../../../src/queue/task/pending-task.js";
import { NOW_MS, pendingTask } from "../../support/queue-fixtures.js";

const limits = { maxTasks: 8, minBandCapacity: 8, lowWater: 2, maxIdleBands: 0 };
const TYPES = ["a", "b", "c"];
const step = fc.record({
  action: fc.constantFrom("submit", "toggle worker", "run"),
  type: fc.constantFrom(...TYPES),
  count: fc.integer({ min: 1, max: 40 }),
});

test("the oldest task with a live worker always runs next, in bounded memory", () => {
  fc.assert(
    fc.property(fc.array(step, { minLength: 40 }), (steps) => {
      const live = new Set<string>();
      const isServed = ({ type }: { readonly type: string }): boolean => live.has(type);
      const pending = new PendingSet({ limits, isServed });
      let redis: PendingTask[] = [];
      let index = 0;
      const runNext = (): void => {
        while (pending.needsRead) {
          const band = pending.toRefill(index);
          if (band === undefined) throw new Error("a read is needed, but no band is named");
          const limit = pending.readLimit(band);
          const tasks = redis.filter(({ sequence }) => sequence > band.cursor).slice(0, limit);
          const readTo = tasks.at(-1)?.sequence ?? band.cursor;
          pending.refill(band, tasks, {
            readTo,
            exhausted: tasks.length < limit,
            redisIndex: index,
          });
          // The band, one read and the tail.
          expect(pending.size).toBeLessThanOrEqual(3 * limits.maxTasks);
        }
        const task = pending.turn(NOW_MS).take(isServed);
        expect(task?.id).toBe(redis.find(isServed)?.id);
        redis = redis.filter((other) => other !== task);
      };
      const submit = (type: string): void => {
        index += 1;
        const task = pendingTask(`t${index}`, index, { type });
        redis.push(task);
        pending.add(task, index);
      };

      for (const { action, type, count } of steps) {
        if (action === "submit") for (let n = 0; n < count; n += 1) submit(type);
        else if (action === "run") for (let n = 0; n < count; n += 1) runNext();
        else if (!live.delete(type)) live.add(type);
      }
      for (const type of TYPES) live.add(type);
      while (redis.length > 0) runNext();
      expect(pending.size).toBe(0);
    }),
    { seed: 1, numRuns: 50 },
  );
}, 60_000);
