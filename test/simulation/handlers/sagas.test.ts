// Sagas, judged by what the service on the other side has done. SEED=17 RUNS=1 replays one. RUNS=10000 is the long check.
import { expect, test, vi } from "vitest";
import { checkSaga } from "./saga-programs.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));

const FIRST_SEED = Number(process.env["SEED"] ?? 1);
const RUNS = Number(process.env["RUNS"] ?? 200);

test("every order is paid once and shipped, or neither, or needs attention", async () => {
  const failed: string[] = [];
  const seen: string[] = [];

  for (let seed = FIRST_SEED; seed < FIRST_SEED + RUNS; seed += 1) {
    const { violations, endings, order } = await checkSaga(seed);
    seen.push(...endings);
    const records = order.task.records.map(({ name, fence, atMs }) => `${atMs} #${fence} ${name}`);
    if (violations.length > 0)
      failed.push(
        [
          `seed ${seed}`,
          ...violations,
          endings.join(),
          order.provider.ledger.join(),
          JSON.stringify(order.program),
          ...records,
        ].join("\n"),
      );
  }

  const shortest = failed.toSorted((a, b) => a.length - b.length).slice(0, 3);
  expect(failed.length, shortest.join("\n\n")).toBe(0);
  expect(seen.filter((ending) => ending === "completed").length).toBeGreaterThan(0.8 * (RUNS - 1));
});
