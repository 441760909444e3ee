// Makes each call of the client 20,000 times at once, on default settings. All of them must get their turn.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { type Client, connect } from "taskmesh/client";
import { MeshProcess } from "../../../support/mesh-process.js";

const CALLS = 20_000;
const SLOW = { timeout: 300_000 };

let mesh: MeshProcess;
let client: Client;
const ids: string[] = [];

/** Counts the outcomes by their error code. */
async function outcomesOf(call: (n: number, id: string) => Promise<unknown>) {
  const counts: Record<string, number> = {};
  const settle = async (n: number): Promise<void> => {
    const outcome = await call(n, ids[n] ?? "").then(
      () => "ok",
      (error: unknown) => {
        const { code, message } = error as Error & { code?: string };
        return code === "overloaded" || code === undefined ? message : code;
      },
    );
    counts[outcome] = (counts[outcome] ?? 0) + 1;
  };
  await Promise.all(Array.from({ length: CALLS }, (_, n) => settle(n)));
  return counts;
}

type Case = [string, Parameters<typeof outcomesOf>[0], Record<string, number>?];

/** The cases of a group build on each other. */
function group(name: string, cases: Case[]): void {
  describe(name, () => {
    beforeAll(async () => {
      mesh = await MeshProcess.start({ nodes: 1 });
      client = await connect({ nodes: `127.0.0.1:${mesh.ports[1]}` });
    }, SLOW.timeout);
    afterAll(() => client.close().finally(() => mesh.close()), SLOW.timeout);

    test.for(cases)("%s", SLOW, async ([, call, expected = { ok: CALLS }]) => {
      expect(await outcomesOf(call)).toEqual(expected);
    });
  });
}

const HELD = { queue: "held", delayMs: 3_600_000 };
const submit: Case = [
  "submit",
  async (n) => (ids[n] = (await client.submit("process", n, { ...HELD, uniqueKey: `k${n}` })).id),
];
const all = (items: AsyncIterable<unknown>) => Array.fromAsync(items);

group("one task", [
  submit,
  ["get", (_, id) => client.get(id)],
  ["find", (n) => client.find({ uniqueKey: `k${n}` })],
  ["list", (n) => all(client.list({ uniqueKey: `k${n}` }))],
  ["steps", (_, id) => client.steps(id)],
  ["sendEvent", (n, id) => client.sendEvent(id, "go", n)],
  ["edit", (_, id) => client.edit(id, { priority: 7 })],
  ["cancel", (_, id) => client.cancel(id)],
  ["stream", (_, id) => all(client.stream(id))],
  ["wait for finished tasks", (_, id) => client.wait(id)],
  ["resolve", (_, id) => client.resolve(id, { done: true }), { not_retryable: CALLS }],
  ["retry", (_, id) => client.retry(id)],
  ["wait while they are cancelled", (_, id) => Promise.all([client.wait(id), client.cancel(id)])],
  ["delete", (_, id) => client.delete(id)],
]);

let aborting: AbortSignal | undefined;

group("several tasks", [
  ["submitMany", (n) => client.submitMany([{ type: "process", data: n, ...HELD }])],
  [
    "atomic submitMany",
    (n) => client.submitMany([{ type: "process", data: n, ...HELD }], { atomic: true }),
  ],
  submit,
  [
    "waits that are aborted together",
    (_, id) => client.wait(id, { signal: (aborting ??= AbortSignal.timeout(15_000)) }),
    { [DOMException.TIMEOUT_ERR]: CALLS },
  ],
  ["previewMany", (_, id) => client.previewMany("cancel", { ids: [id] })],
  ["cancelMany", (_, id) => client.cancelMany({ ids: [id] })],
  ["retryMany", (_, id) => client.retryMany({ ids: [id] })],
  ["deleteMany", (_, id) => client.deleteMany({ ids: [id] })],
  ["submit and result", async () => (await client.submit("process", null)).result()],
]);

const schedule = { cron: "0 0 1 1 *", task: { type: "process", data: null, queue: "held" } };
const MAXIMUM = { ok: 10_000, too_many_items: 10_000 };
const HALF = { ok: 10_000, not_found: 10_000 };

group("schedules", [
  ["put", (n) => client.schedules.put(`s${n}`, schedule), MAXIMUM],
  ["get", (n) => client.schedules.get(`s${n}`), HALF],
  ["pause", (n) => client.schedules.pause(`s${n}`), HALF],
  ["resume", (n) => client.schedules.resume(`s${n}`), HALF],
  ["run", (n) => client.schedules.run(`s${n}`), HALF],
  ["delete", (n) => client.schedules.delete(`s${n}`), HALF],
  ["list", () => all(client.schedules.list())],
  ["sync", (n) => client.schedules.sync(`app${n}`, { [`s${n}`]: schedule }), MAXIMUM],
]);

group("queues and limits", [
  ["queues.list", () => all(client.queues.list())],
  ["queues.pause", (n) => client.queues.pause(`q${n}`), MAXIMUM],
  ["queues.get", (n) => client.queues.get(`q${n % 100}`)],
  ["queues.limit", (n) => client.queues.limit(`q${n}`, { concurrency: 2 }), MAXIMUM],
  ["queues.resume", (n) => client.queues.resume(`q${n % 100}`)],
  ["queues.remove", (n) => client.queues.remove(`q${n}`)],
  ["limits.list", () => all(client.limits.list())],
  ["limits.set", (n) => client.limits.set(`l${n}`, { concurrency: 2 }), MAXIMUM],
  ["limits.get", (n) => client.limits.get(`l${n}`), HALF],
  ["limits.block", (n) => client.limits.block(`l${n}`, 1_000), HALF],
  ["limits.delete", (n) => client.limits.delete(`l${n}`), HALF],
]);

group("keys", [
  ["list", () => all(client.keys.list())],
  [
    "limit in each queue",
    (n) => client.keys.limit("wide", { queue: `q${n}`, weight: 2 }),
    { ok: 100, too_many_items: CALLS - 100 },
  ],
  ["limit", (n) => client.keys.limit(`k${n}`, { concurrency: 2 })],
  ["get", (n) => client.keys.get(`k${n}`)],
  ["pause", (n) => client.keys.pause(`k${n}`)],
  ["resume", (n) => client.keys.resume(`k${n}`)],
  ["remove", (n) => client.keys.remove(`k${n}`)],
]);
