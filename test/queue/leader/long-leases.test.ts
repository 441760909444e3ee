import { ulid } from "ulid";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { LONG_LEASES_SINCE } from "../../../src/queue/state/mesh-version.js";
import { submission, turns } from "../../support/queue-fixtures.js";
import { LEASE_MS, LONG_LEASE_MS, SimulatedLeader } from "../../support/simulated-leader.js";

const REQUESTED_LEASE_MS = 30_000;
let mesh: SimulatedLeader;

beforeEach(() => {
  vi.useFakeTimers({ toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval"] });
  mesh = new SimulatedLeader();
});
afterEach(async () => {
  await mesh.close();
  vi.useRealTimers();
  expect(mesh.wrong).toEqual([]);
});

async function advance(ms: number) {
  await mesh.advance(ms);
  await turns(10);
  mesh.commit(10);
}

async function submit() {
  await advance(0);
  mesh.submit(submission({ id: ulid() }));
  await advance(0);
  await advance(0);
}

/** Freezes n1, so that its stream stays open but it sends no keepalives. */
const freeze = () => Object.assign(mesh.nodes.get("n1") ?? {}, { attached: false });

test("a silent worker gets no new tasks after a second, and keeps its current tasks until the lease expires", async () => {
  mesh.attach("n1", 2, REQUESTED_LEASE_MS);
  await submit();
  freeze();

  await advance(1_100);
  await submit();
  await advance(REQUESTED_LEASE_MS);
  expect(mesh.table.size).toBe(1);

  await advance(REQUESTED_LEASE_MS / 4);
  expect(mesh.table.size).toBe(0);
});

test("a new leader that never saw the worker waits for the lease recorded in the log", async () => {
  mesh.attach("n1", 2, REQUESTED_LEASE_MS);
  await submit();
  freeze();
  await mesh.changeLeader(0);

  await advance(REQUESTED_LEASE_MS);
  expect(mesh.table.size).toBe(1);
  await advance(REQUESTED_LEASE_MS / 3);
  expect(mesh.table.size).toBe(0);
});

test("a worker that does not request a long lease gets the short one", () => {
  mesh.attach("n1");
  expect(mesh.grant("n1")).toBe(LEASE_MS);
});

test("leases stay short until the mesh is upgraded, and attempts from before the upgrade get the default long lease", async () => {
  mesh.version = LONG_LEASES_SINCE - 1;
  mesh.attach("n1", 2, REQUESTED_LEASE_MS);
  expect(mesh.grant("n1")).toBe(LEASE_MS);
  await submit();

  mesh.version = LONG_LEASES_SINCE;
  expect(mesh.grant("n1")).toBe(LONG_LEASE_MS);
  freeze();
  await mesh.changeLeader(0);
  await advance(LONG_LEASE_MS);
  expect(mesh.table.size).toBe(1);
  mesh.attach("n1");

  mesh.report(0);
  await advance(0);
  expect(mesh.grant("n1")).toBe(REQUESTED_LEASE_MS);
});

test.each([LONG_LEASES_SINCE - 1, LONG_LEASES_SINCE])(
  "a task assigned under version %i is released at the announced time",
  async (version) => {
    mesh.version = version;
    mesh.attach("n1", 2, REQUESTED_LEASE_MS);
    await submit();
    mesh.version = LONG_LEASES_SINCE;
    freeze();
    await mesh.changeLeader(0);

    const remainingMs = mesh.leader.attempts.releaseInMs("n1", mesh.clocks.monotonicMs()) ?? 0;

    await advance(remainingMs - 1);
    expect(mesh.table.size).toBe(1);
    await advance(100);
    expect(mesh.table.size).toBe(0);
  },
);
