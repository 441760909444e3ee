// Tests how followers react to true and false reports from the transport that a process has exited.
import * as fc from "fast-check";
import { describe, expect, it } from "vitest";
import { type NodeId, nodeId } from "../../../../src/raft/core/index.js";
import { membershipOf, ScenarioCluster } from "../../../support/raft-scenario-cluster.js";

const IDS = ["1", "2", "3"].map(nodeId);
const [FIRST = nodeId("1"), SECOND = nodeId("2"), THIRD = nodeId("3")] = IDS;
const ELECTION_TICKS = 20;
/** Ticks until a heartbeat is overdue, plus the random spread. */
const FAST_ELECTION_TICKS = 4;

type Draws = Readonly<Record<string, readonly number[]>>;

/**
 * Creates a cluster led by the first server. Each server's random source then returns its `draws`, followed by
 * 0.5.
 */
function clusterLedByFirst(draws: Draws = {}, onDraw: (drawnBy: NodeId) => void = () => undefined) {
  const cluster = new ScenarioCluster();
  const remainingDraws = new Map<NodeId, number[]>();
  for (const id of IDS) {
    const random = () => {
      onDraw(id);
      return remainingDraws.get(id)?.shift() ?? 0.5;
    };
    cluster.addNode(id, membershipOf(IDS), { electionTicks: ELECTION_TICKS, random });
  }
  cluster.core(FIRST).campaign();
  cluster.stabilize(IDS);
  for (const id of IDS) remainingDraws.set(id, [...(draws[id] ?? [])]);
  return cluster;
}

function advanceTicks(cluster: ScenarioCluster, ticks: number): void {
  const up = IDS.filter((id) => cluster.isUp(id));
  for (let tick = 0; tick < ticks; tick += 1) {
    for (const id of up) cluster.core(id).tick();
    cluster.stabilize(up);
  }
}

function rolesOf(cluster: ScenarioCluster, ids: readonly NodeId[]): readonly string[] {
  return ids.map((id) => cluster.core(id).status().role).sort();
}

function crashFirst(cluster: ScenarioCluster): void {
  cluster.crash(FIRST);
  for (const id of [SECOND, THIRD]) cluster.core(id).reportExited(FIRST);
}

describe("a leader that has exited", () => {
  it("is replaced once its heartbeat is overdue, long before an election timeout", () => {
    const cluster = clusterLedByFirst({ [SECOND]: [0], [THIRD]: [0.9] });

    crashFirst(cluster);
    advanceTicks(cluster, FAST_ELECTION_TICKS);

    expect(rolesOf(cluster, [SECOND, THIRD])).toEqual(["follower", "leader"]);
  });

  it("is replaced just as quickly after a split vote", () => {
    // One random number for the first campaign and one for each of its phases. The last one times the next
    // campaign.
    const cluster = clusterLedByFirst({ [SECOND]: [0, 0, 0], [THIRD]: [0, 0, 0.9] });

    crashFirst(cluster);
    advanceTicks(cluster, 2 * FAST_ELECTION_TICKS);

    const terms = [SECOND, THIRD].map((id) => cluster.core(id).status().term);
    expect(Math.max(...terms)).toBeGreaterThan(2);
    expect(rolesOf(cluster, [SECOND, THIRD])).toEqual(["follower", "leader"]);
  });

  it("does not cause endless fast campaigns if no server can win", () => {
    let draws = 0;
    const cluster = clusterLedByFirst({}, (drawnBy) => (draws += drawnBy === SECOND ? 1 : 0));
    crashFirst(cluster);
    cluster.crash(THIRD);
    advanceTicks(cluster, ELECTION_TICKS);
    draws = 0;

    advanceTicks(cluster, 6 * ELECTION_TICKS);

    // One random number per election timeout, which is 1.5 times the minimum.
    expect(draws).toBeLessThanOrEqual(4);
    expect(cluster.core(SECOND).status().role).toBe("pre-candidate");
  });

  it("is replaced only after the normal election timeout if no server was notified", () => {
    const cluster = clusterLedByFirst();
    cluster.crash(FIRST);
    advanceTicks(cluster, ELECTION_TICKS - 1);
    expect(rolesOf(cluster, [SECOND, THIRD])).toEqual(["follower", "follower"]);
  });
});

describe("a live leader that is falsely reported to have exited", () => {
  it("stays leader, whichever servers get the report and however often", async () => {
    const exitReports = fc.array(
      fc.record({ id: fc.constantFrom(SECOND, THIRD), ticks: fc.nat(3) }),
      {
        maxLength: 60,
      },
    );
    await fc.assert(
      fc.property(
        exitReports,
        fc.iterator(fc.nat(99), { minLength: Infinity }),
        (reports, numbers) => {
          const draws = () => Array.from({ length: 50 }, () => (numbers.next().value ?? 0) / 100);
          const cluster = clusterLedByFirst({ [SECOND]: draws(), [THIRD]: draws() });
          for (const { id, ticks } of reports) {
            cluster.core(id).reportExited(FIRST);
            advanceTicks(cluster, ticks);
          }
          advanceTicks(cluster, 3 * ELECTION_TICKS);
          const { role, term } = cluster.core(FIRST).status();
          expect({ role, term }).toEqual({ role: "leader", term: 1 });
        },
      ),
      { numRuns: 100 },
    );
  });

  it("gets a full election timeout again after its next message", () => {
    const cluster = clusterLedByFirst();
    cluster.core(SECOND).reportExited(FIRST);
    advanceTicks(cluster, 1);
    cluster.crash(FIRST);

    advanceTicks(cluster, ELECTION_TICKS - 1);

    expect(cluster.core(SECOND).status().role).toBe("follower");
  });
});

describe("another follower that has exited", () => {
  it("does not shorten the election timeout", () => {
    const cluster = clusterLedByFirst();
    cluster.crash(THIRD);
    cluster.core(SECOND).reportExited(THIRD);
    cluster.crash(FIRST);

    advanceTicks(cluster, ELECTION_TICKS - 1);

    expect(cluster.core(SECOND).status().role).toBe("follower");
  });
});
