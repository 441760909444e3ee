// Rare situations in which a check could blame a correct solution.
import { expect, test } from "vitest";
import { seeds } from "../../../lab/check/run.js";
import { Search } from "../../../lab/check/search.js";
import type { Host } from "../../../lab/interfaces/host.js";
import { Cluster } from "../../../lab/projects/raft/cluster.js";
import { COORDINATOR, TakeoverWorker } from "../../../lab/projects/takeover-worker.js";
import { worldRun } from "../../../lab/simulator/world.js";
import { RaftNode } from "../../../lab/solutions/raft.js";

test("a node without no-ops passes if its leader is deposed right after a commit", () => {
  const isolateFollower = (cluster: Cluster) => {
    cluster.finish();
    cluster.partition(["n3"]);
    cluster.world.wait(1_000);
  };
  const runs = seeds(1, 300).map((seed) =>
    worldRun(seed, (world) => new Cluster(world, { RaftNode }, "replication", 3), [
      isolateFollower,
    ]),
  );

  expect(new Search("", () => undefined).judge(runs).kind).toBe("passed");
});

test("a restarted worker accepts only a grant that it asked for", () => {
  const ignore = () => undefined;
  const host: Host = {
    id: "w1",
    now: () => 100,
    random: () => 0,
    send: ignore,
    setTimer: ignore,
    clearTimer: ignore,
  };
  const worker = new TakeoverWorker(host, 1);
  const assignment = { task: "task-1", fence: 1, attempt: 1 };
  worker.onTimer();

  worker.onMessage(COORDINATOR, { type: "granted", sentAt: 90_000, ...assignment });
  expect(worker.owned).toBeUndefined();

  worker.onMessage(COORDINATOR, { type: "granted", sentAt: 100, ...assignment });
  expect(worker.owned).toEqual(assignment);
});
