import { pino } from "pino";
import { expect, test, vi } from "vitest";
import { MINIMUM_VERSION } from "../../../../src/contract/input/mesh-versions.js";
import {
  VersionActivator,
  type VersionActivatorParts,
} from "../../../../src/node/context/version-activator.js";
import { decodeBatch } from "../../../../src/queue/state/entry-codec.js";
import { MeshVersion, SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { emptyMembership } from "../../../../src/raft/index.js";
import { NOW_MS } from "../../../support/queue-fixtures.js";

/** A leader of n1 and n2. `speaks` is the latest version that n2 supports, or undefined if it has not attached. */
function setUp(
  { active = MINIMUM_VERSION, lastAtMs = NOW_MS, checkPeers = () => Promise.resolve() },
  speaks?: number,
) {
  const command = vi.fn(() => Promise.resolve(1));
  const workers = new Map([["n1", { connected: true, hello: { speaks: SUPPORTED_VERSION } }]]);
  if (speaks !== undefined) workers.set("n2", { connected: true, hello: { speaks } });
  const version = new MeshVersion();
  version.restore([{ active }]);
  const activator = new VersionActivator({
    raft: {
      status: () => ({ membership: { ...emptyMembership, voters: [{ id: "n1" }, { id: "n2" }] } }),
      propose: (data: Uint8Array) => {
        version.apply(1, decodeBatch(data));
        return { kind: "accepted", committed: Promise.resolve() };
      },
    },
    machine: { version, lastAtMs },
    leader: () => ({ command, workers }),
    startClock: () => NOW_MS,
    checkPeers,
    logger: pino({ level: "silent" }),
  } as unknown as VersionActivatorParts);
  return { activator, command, version };
}

test.each([
  { log: "a new", lastAtMs: 0, raised: SUPPORTED_VERSION },
  { log: "an old", lastAtMs: NOW_MS, raised: MINIMUM_VERSION },
])(
  "$log log is raised to version $raised before its leader serves",
  async ({ lastAtMs, raised }) => {
    const { activator, version } = setUp({ active: 1, lastAtMs });
    expect(activator.hasMinimum).toBe(false);

    expect(await activator.raiseToMinimum()).toBe(true);

    expect([version.active, activator.hasMinimum]).toEqual([raised, true]);
  },
);

test("an old log keeps its version while a node of a retired release is running", async () => {
  const checkPeers = () => Promise.reject(new Error("n2 runs taskmesh 0.5.0"));
  const { activator, version } = setUp({ active: 7, checkPeers });

  await expect(activator.raiseToMinimum()).rejects.toThrow("n2 runs");

  expect(version.active).toBe(7);
});

test("the latest version that all members support is activated once", () => {
  const { activator, command } = setUp({}, SUPPORTED_VERSION + 1);

  activator.check();
  activator.check();

  expect(command.mock.calls).toEqual([
    [{ $case: "activateVersion", value: { version: SUPPORTED_VERSION } }],
  ]);
});

test.each([undefined, MINIMUM_VERSION])("nothing is activated if a member speaks %s", (speaks) => {
  const { activator, command } = setUp({}, speaks);

  activator.check();

  expect(command).not.toHaveBeenCalled();
});
