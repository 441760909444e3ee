// Tests that GET /overview describes each node's part in an election, in order and in plain text.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { Frame, OverviewEvent } from "../../../src/contract/resources/overview.js";
import { EventClient } from "../../support/event-client.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
let client: EventClient;
beforeAll(async () => {
  mesh = await startMesh();
  client = new EventClient(`${mesh.http.url}/overview`);
});
afterAll(async () => {
  client.close();
  await mesh.close();
});

const waitForFrame = (label: string, matches: (frame: Frame) => boolean): Promise<Frame> =>
  waitFor(label, () => client.frames.slice(-1).find(matches), 30_000);
const waitForEvent = (
  label: string,
  matches: (one: OverviewEvent) => boolean,
): Promise<OverviewEvent> => waitFor(label, () => client.meshEvents.find(matches), 30_000);

const isAfterTerm = (one: OverviewEvent, term: number): boolean => (one.term ?? 0) > term;

describe("the overview", () => {
  test("shows each node's own status, the links between them and the counts", async () => {
    const leader = await mesh.leader();
    await mesh.submitMany(3, { type: "note" });

    const frame = await waitForFrame(
      "the frame shows a healthy mesh with three completed tasks",
      ({ counts, health, nodes }) => {
        const isApplied = nodes.every(({ log }) => log.commit > 1 && log.applied === log.commit);
        return isApplied && counts?.completed === 3 && health.status === "healthy";
      },
    );

    expect(frame).toMatchObject({
      mesh: "test",
      leaderId: leader,
      term: mesh.termOf(leader),
      redis: { connected: true, error: null },
      chaos: { enabled: true, processes: false },
    });
    expect(frame.nodes.map(({ id }) => id)).toEqual(["n1", "n2", "n3"]);
    expect(frame.nodes.filter(({ role }) => role === "leader").map(({ id }) => id)).toEqual([
      leader,
    ]);
    expect(frame.links).toHaveLength(6);
  });

  test("reports the replacement of a partitioned leader in order", async () => {
    const oldLeader = await mesh.leader();
    const { term } = await waitForFrame(
      "the frame shows the leader",
      ({ leaderId }) => leaderId === oldLeader,
    );
    const others = await mesh.followers();
    for (const one of others) mesh.faults.cut(oldLeader, one);
    await mesh.leaderAmong(others);

    const elected = await waitForEvent(
      "a leader is elected in a later term",
      (one) => one.kind === "leader" && isAfterTerm(one, term),
    );
    await waitForEvent(
      "the old leader has stepped down",
      (one) => one.kind === "step-down" && one.nodeId === oldLeader,
    );
    const { nodeId, term: wonTerm } = elected;
    const winnerEvents = client.meshEvents.filter(
      (one) => one.nodeId === nodeId && one.term === wonTerm,
    );
    const cuts = client.meshEvents.filter(({ kind }) => kind === "link");

    expect(elected.text).toBe(
      `${nodeId ?? ""} won term ${wonTerm ?? 0} with 2 of 3 votes and is the leader`,
    );
    // The candidate may repeat its request before it wins.
    const kinds = new Set(winnerEvents.map(({ kind }) => kind).filter((kind) => kind !== "vote"));
    expect([...kinds].slice(0, 3)).toEqual(["pre-vote", "campaign", "leader"]);
    expect(new Set(cuts.map(({ facts }) => [facts["from"], facts["to"]].sort().join()))).toEqual(
      new Set(others.map((one) => [oldLeader, one].sort().join())),
    );
  });

  test("shows the partitioned node as lost and follows the newer term", async () => {
    const frameWithLoss = await waitForFrame("a node is lost", ({ nodes }) =>
      nodes.some(({ state }) => state === "lost"),
    );
    expect(frameWithLoss.leaderId).toBe(await mesh.leader());

    mesh.faults.heal();
    await waitForFrame("all nodes and links have recovered", ({ nodes, links }) =>
      [
        ...nodes.map(({ state }) => state === "active"),
        ...links.map(({ impaired }) => !impaired),
      ].every(Boolean),
    );
  });

  test("resumes after the last ID, and sends new clients its history", async () => {
    const { id, text } = await waitForEvent("a leader is elected", ({ kind }) => kind === "leader");
    const later = client.meshEvents.slice(client.meshEvents.findIndex((one) => one.id === id) + 1);
    const headers = { accept: "application/json" };
    type OverviewBody = { readonly happenings: readonly OverviewEvent[] };

    const all = await mesh.http.call<OverviewBody>("GET", "/overview", undefined, headers);
    const rest = await mesh.http.call<OverviewBody>(
      "GET",
      `/overview?since=${id}`,
      undefined,
      headers,
    );

    expect(all.body.happenings.map((one) => one.text)).toContain(text);
    expect(rest.body.happenings.slice(0, later.length)).toEqual(later);
  });

  test("shows an unresponsive node as silent, with the duration", async () => {
    const id = await mesh.follower();
    await mesh.stopNode(id);

    const frame = await waitForFrame("the stopped node is silent", ({ nodes }) =>
      nodes.some((node) => node.id === id && node.state === "silent"),
    );
    expect(frame.nodes.find((node) => node.id === id)?.silentForMs).toBeGreaterThan(0);
    await waitForEvent("the silent node is reported", (one) =>
      one.text.startsWith(`${id} is not responding`),
    );

    await mesh.startNode(id);
    await waitForFrame("all nodes are active", ({ nodes }) =>
      nodes.every(({ state }) => state === "active"),
    );
  });
});
