import { pino } from "pino";
import { expect, test, vi } from "vitest";
import {
  MinimumVersion,
  type MinimumVersionParts,
} from "../../../../src/node/context/minimum-version.js";
import { decodeBatch } from "../../../../src/queue/state/entry-codec.js";
import { MeshVersion, SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { NOW_MS, workerHello } from "../../../support/queue-fixtures.js";

test.each([
  { log: "new", member: "silent", active: SUPPORTED_VERSION, transfers: [] },
  { log: "new", member: "offline", active: SUPPORTED_VERSION, transfers: [] },
  { log: "old", member: "silent", active: 1, transfers: [] },
  { log: "old", member: "offline", active: 4, transfers: [] },
  { log: "old", member: 3, active: 1, transfers: ["n2"] },
  { log: "old", member: 4, active: 4, transfers: [] },
  { log: "old", member: 5, active: 5, transfers: [] },
])(
  "log: $log, other member: $member, version before serving: $active",
  async ({ log, member, active, transfers }) => {
    const version = new MeshVersion();
    const raft = {
      onSoftState: vi.fn(),
      status: () => ({ peers: [{ id: "n2" }] }),
      transferLeadership: vi.fn((id: string) => Promise.resolve(id)),
      propose: (data: Uint8Array) => {
        version.apply(1, decodeBatch(data));
        return { kind: "accepted", committed: Promise.resolve() };
      },
    };
    const minimum = new MinimumVersion({
      raft: raft as unknown as MinimumVersionParts["raft"],
      machine: { version, lastAtMs: log === "new" ? 0 : NOW_MS },
      links: { isConnected: () => member !== "offline" },
      logTime: { clock: { startLeading: vi.fn(), now: () => NOW_MS } },
      logger: pino({ level: "silent" }),
    });
    if (typeof member === "number") minimum.record(workerHello("n2", { speaks: member }));

    expect(await minimum.tryActivate()).toBe(active > 1);

    expect(version.active).toBe(active);
    expect(raft.transferLeadership.mock.calls.flat()).toEqual(transfers);
  },
);
