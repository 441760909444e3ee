// Tests that GET /overview describes each node's part in an election, in order and in plain text.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { Frame, Happening } from "../../src/contract/resources/overview.js";
import { EventClient } from "../support/event-client.js";
import { startMesh, type TestMesh } from "../support/start-mesh.js";
import { waitFor } from "../support/wait-for.js";

let mesh: TestMesh;
let client: EventClient;
beforeAll(async () => {
  mesh = await startMesh();
  client = new EventClient(`${mesh.http.url}/overview`);
}, 60_000);
afterAll(async () => {
  client.close();
  await mesh.close();
}, 60_000);

const shows = (what: string, is: (frame: Frame) => boolean): Promise<Frame> =>
  waitFor(what, () => client.frames.slice(-1).find(is), 30_000);
const told = (what: string, is: (one: Happening) => boolean): Promise<Happening> =>
  waitFor(what, () => client.happenings.find(is), 30_000);

const isAfter = (one: Happening, term: number): boolean => (one.term ?? 0) > term;

describe("the overview", { timeout: 90_000 }, () => {
  test("shows each node's own status, the links between them and the counts", async () => {
    const leader = await mesh.leader();
    await mesh.submitMany(3, { type: "note" });

    const frame = await shows("all is told", ({ counts, health, nodes }) => {
      const isApplied = nodes.every(({ log }) => log.commit > 1 && log.applied === log.commit);
      return isApplied && counts?.completed === 3 && health.status === "healthy";
    });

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
    const old = await mesh.leader();
    const { term } = await shows("it leads", ({ leaderId }) => leaderId === old);
    const others = await mesh.followers();
    for (const one of others) mesh.faults.cut(old, one);
    await mesh.leaderAmong(others);

    const elected = await told("another won", (one) => one.kind === "leader" && isAfter(one, term));
    await told("the old one steps down", (one) => one.kind === "step-down" && one.nodeId === old);
    const { nodeId, term: won } = elected;
    const own = client.happenings.filter((one) => one.nodeId === nodeId && one.term === won);
    const cuts = client.happenings.filter(({ kind }) => kind === "link");

    expect(elected.text).toBe(
      `${nodeId ?? ""} won term ${won ?? 0} with 2 of 3 votes and is the leader`,
    );
    // The candidate may repeat its request before it wins.
    const kinds = new Set(own.map(({ kind }) => kind).filter((kind) => kind !== "vote"));
    expect([...kinds].slice(0, 3)).toEqual(["pre-vote", "campaign", "leader"]);
    expect(new Set(cuts.map(({ facts }) => [facts["from"], facts["to"]].sort().join()))).toEqual(
      new Set(others.map((one) => [old, one].sort().join())),
    );
  });

  test("shows the partitioned node as lost and follows the newer term", async () => {
    const cutOff = await shows("it is lost", ({ nodes }) =>
      nodes.some(({ state }) => state === "lost"),
    );
    expect(cutOff.leaderId).toBe(await mesh.leader());

    mesh.faults.heal();
    await shows("all are back", ({ nodes, links }) =>
      [
        ...nodes.map(({ state }) => state === "active"),
        ...links.map(({ impaired }) => !impaired),
      ].every(Boolean),
    );
  });

  test("resumes after the last ID, and sends new clients its history", async () => {
    const { id, text } = await told("somebody won", ({ kind }) => kind === "leader");
    const later = client.happenings.slice(client.happenings.findIndex((one) => one.id === id) + 1);
    const headers = { accept: "application/json" };
    type Told = { readonly happenings: readonly Happening[] };

    const all = await mesh.http.call<Told>("GET", "/overview", undefined, headers);
    const rest = await mesh.http.call<Told>("GET", `/overview?since=${id}`, undefined, headers);

    expect(all.body.happenings.map((one) => one.text)).toContain(text);
    expect(rest.body.happenings.slice(0, later.length)).toEqual(later);
  });

  test("shows an unresponsive node as silent, with the duration", async () => {
    const id = await mesh.follower();
    await mesh.stopNode(id);

    const frame = await shows("it is silent", ({ nodes }) =>
      nodes.some((node) => node.id === id && node.state === "silent"),
    );
    expect(frame.nodes.find((node) => node.id === id)?.silentForMs).toBeGreaterThan(0);
    await told("it is said", (one) => one.text.startsWith(`${id} is not responding`));

    await mesh.startNode(id);
    await shows("it is back", ({ nodes }) => nodes.every(({ state }) => state === "active"));
  });
});
