// Tests when a node begins to dump Redis for a snapshot.
import { afterEach, expect, test, vi } from "vitest";
import { QueueSnapshots } from "../../../../src/node/snapshots/queue-snapshots.js";
import { RedisDump, type RedisDumpOptions } from "../../../../src/queue/redis/dump.js";
import type { QueueMachine } from "../../../../src/queue/state/queue-machine.js";
import { logIndex } from "../../../../src/raft/index.js";

const LAST_INDEX = 100;

afterEach(() => vi.restoreAllMocks());

test.each([
  { behind: "this node replays its log", nodeIndex: 30, redisIndex: 100, highestIndex: 100 },
  { behind: "Redis is rebuilt after a restart", nodeIndex: 100, redisIndex: 30, highestIndex: 30 },
  { behind: "Redis lacks entries that it had", nodeIndex: 150, redisIndex: 120, highestIndex: 150 },
])("a dump waits while $behind", async ({ nodeIndex, redisIndex, highestIndex }) => {
  const begin = vi.spyOn(RedisDump, "begin").mockRejectedValue(new Error("the dump began"));
  const machine = { appliedIndex: nodeIndex };
  const appliedWatch = { appliedIndex: redisIndex, highestIndex };
  const snapshots = new QueueSnapshots({
    dump: {} as RedisDumpOptions,
    storage: {
      snapshot: () => undefined,
      term: () => undefined,
      lastIndex: () => logIndex(LAST_INDEX),
    },
    appliedWatch,
  });

  const taken = snapshots.take(machine as QueueMachine, new AbortController().signal);
  expect(begin).not.toHaveBeenCalled();
  machine.appliedIndex = appliedWatch.appliedIndex = 150;

  await expect(taken).rejects.toThrow("the dump began");
});
