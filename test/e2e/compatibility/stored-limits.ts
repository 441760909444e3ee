// Named limits, the settings of keys, and a dead task that holds its ordered key. Each keeps one task from starting.
import { expect } from "vitest";
import type { MixedMesh } from "./mixed-mesh.js";

const DAY_MS = 86_400_000;
const AMOUNT = 900;

export interface StoredLimits {
  /** The start of the names of the limits and keys. */
  readonly name: string;
  readonly deadId: string;
  /** The waiting tasks, by their cause. */
  readonly waiting: Readonly<Record<"block" | "rate" | "pause" | "order", string>>;
}

/** Requires an ordered queue named "ordered". */
export async function writeLimits({ http }: MixedMesh, name: string): Promise<StoredLimits> {
  const submit = async (options: object): Promise<string> =>
    (await http.submit({ type: "process", data: 1, queue: "ordered", ...options })).id;

  await http.expectOk("PUT", `/limits/${name}-blocked`, { concurrency: 2 });
  await http.expectOk("POST", `/limits/${name}-blocked/block`, { forMs: DAY_MS });
  const block = await submit({ uses: { [`${name}-blocked`]: 1 } });

  // The first task leaves too little of the day's amount for the second.
  await http.expectOk("PUT", `/limits/${name}-daily`, { rate: { count: 1_000, perMs: DAY_MS } });
  const uses = { [`${name}-daily`]: AMOUNT };
  await http.waitUntilFinished(await submit({ uses }));
  const rate = await submit({ uses });

  const total = { concurrency: 5, rate: { count: 100, perMs: 1_000 } };
  await http.expectOk("PUT", `/keys/${name}-paused`, total);
  await http.expectOk("PUT", `/keys/${name}-paused`, {
    queue: "reports",
    concurrency: 3,
    weight: 4,
  });
  await http.expectOk("POST", `/keys/${name}-paused/pause`);
  const pause = await submit({ concurrencyKey: `${name}-paused` });

  const concurrencyKey = `${name}-held`;
  const deadId = await submit({ type: "fail", data: { times: 9 }, maxAttempts: 1, concurrencyKey });
  await http.waitUntilFinished(deadId);
  const order = await submit({ concurrencyKey });
  return { name, deadId, waiting: { block, rate, pause, order } };
}

/** The paths whose responses must survive the upgrade. */
export const routesOfLimits = ({ name, deadId, waiting }: StoredLimits): string[] => [
  ...[`/limits/${name}-blocked`, `/limits/${name}-daily`, `/keys/${name}-paused`],
  ...[deadId, ...Object.values(waiting)].map((id) => `/tasks/${id}`),
];

/** Each task waits until its own cause is removed. */
export async function expectLimitsToApply(
  { http }: MixedMesh,
  { name, deadId, waiting }: StoredLimits,
): Promise<void> {
  const removals = {
    block: () => http.expectOk("POST", `/limits/${name}-blocked/block`, { forMs: 0 }),
    rate: () => http.expectOk("PUT", `/limits/${name}-daily`, { rate: null, concurrency: 1 }),
    pause: () => http.expectOk("POST", `/keys/${name}-paused/resume`),
    order: () => http.expectOk("DELETE", `/tasks/${deadId}`),
  };
  // Without their causes, the waiting tasks would start before this later one.
  const later = await http.submit({ type: "process", data: 1, queue: "ordered" });
  await http.waitUntilFinished(later.id);
  for (const cause of ["block", "rate", "pause", "order"] as const) {
    expect((await http.task(waiting[cause])).status, cause).toBe("pending");
    await removals[cause]();
    expect((await http.waitUntilFinished(waiting[cause])).status, cause).toBe("completed");
  }
}
