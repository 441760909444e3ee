import { ulid } from "ulid";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { submission } from "../../../support/queue-fixtures.js";
import { LEASE_MS, LONG_LEASE_MS, ScriptedLeader, withRedis } from "./scripted-leader.js";
import { MINIMUM_VERSION } from "../../../../src/contract/input/mesh-versions.js";

const REQUESTED_LEASE_MS = 30_000;
let simulation: ScriptedLeader;

withRedis();
beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  simulation = new ScriptedLeader();
});
afterEach(async () => {
  await simulation.close();
  vi.useRealTimers();
  expect(simulation.violations).toEqual([]);
});

async function advance(ms: number) {
  await simulation.advance(ms);
  simulation.commit(10);
}

async function submit() {
  await advance(0);
  simulation.submit(submission({ id: ulid() }));
  await advance(0);
  await advance(0);
}

/** Freezes n1, so that its stream stays open but it sends no keepalives. */
const freeze = () => Object.assign(simulation.nodes.get("n1") ?? {}, { attached: false });

test("a silent worker gets no new tasks after a second, and keeps its current tasks until the lease expires", async () => {
  simulation.attach("n1", 2, REQUESTED_LEASE_MS);
  await submit();
  freeze();

  await advance(1_100);
  await submit();
  await advance(REQUESTED_LEASE_MS);
  expect(simulation.table.size).toBe(1);

  await advance(REQUESTED_LEASE_MS / 4);
  expect(simulation.table.size).toBe(0);
});

test("a new leader that never saw the worker waits for the lease recorded in the log", async () => {
  simulation.attach("n1", 2, REQUESTED_LEASE_MS);
  await submit();
  freeze();
  await simulation.changeLeader(0);

  await advance(REQUESTED_LEASE_MS);
  expect(simulation.table.size).toBe(1);
  await advance(REQUESTED_LEASE_MS / 3);
  expect(simulation.table.size).toBe(0);
});

test("a worker that does not request a long lease gets the short one", () => {
  simulation.attach("n1");
  expect(simulation.grant("n1")).toBe(LEASE_MS);
});

test("attempts in a log of version 2 get the default long lease", async () => {
  simulation.version = 2;
  simulation.attach("n1", 2, REQUESTED_LEASE_MS);
  await submit();

  simulation.version = MINIMUM_VERSION;
  expect(simulation.grant("n1")).toBe(LONG_LEASE_MS);
  freeze();
  await simulation.changeLeader(0);
  await advance(LONG_LEASE_MS);
  expect(simulation.table.size).toBe(1);
  simulation.attach("n1");

  simulation.report(0);
  await advance(0);
  expect(simulation.grant("n1")).toBe(REQUESTED_LEASE_MS);
});

test.each([2, MINIMUM_VERSION])(
  "a task assigned under version %i is released at the announced time",
  async (version) => {
    simulation.version = version;
    simulation.attach("n1", 2, REQUESTED_LEASE_MS);
    await submit();
    simulation.version = MINIMUM_VERSION;
    freeze();
    await simulation.changeLeader(0);

    const remainingMs =
      simulation.leader.attempts.releaseInMs("n1", simulation.clocks.monotonicMs()) ?? 0;

    await advance(remainingMs - 1);
    expect(simulation.table.size).toBe(1);
    await advance(100);
    expect(simulation.table.size).toBe(0);
  },
);
