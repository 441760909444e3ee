// Tests that any number of concurrently starting nodes form exactly one mesh.
import { describe, expect, it } from "vitest";
import { MeshMismatch } from "../../../../src/platform/discovery/errors.js";
import type { FormationOutcome } from "../../../../src/platform/discovery/formation.js";
import { RegistryKeys } from "../../../../src/platform/discovery/keys.js";
import { useRegistryFixture } from "./registry-harness.js";
import { until } from "../../../support/platform/discovery/until.js";

const keys = new RegistryKeys("test");
const neverAborted = new AbortController().signal;
const existingMesh = { meshId: "mesh-a", members: [{ id: "n1", address: "127.0.0.1:50001" }] };

const fixture = useRegistryFixture();

async function form(id: string, expected: number, settleMs = 0): Promise<FormationOutcome> {
  const { registry } = await fixture.bench.node(id);
  return registry.form({ nodeId: id, expectedNodes: expected, voters: 3, settleMs }, neverAborted);
}

describe("formation", () => {
  it("forms exactly one mesh from seven concurrently starting nodes", async () => {
    const nodes = ["n1", "n2", "n3", "n4", "n5", "n6", "n7"];

    const outcomes = await Promise.all(nodes.map((id) => form(id, 3)));

    const initialMembers = outcomes.filter(({ kind }) => kind === "founder");
    expect(new Set(outcomes.map(({ meshId }) => meshId)).size).toBe(1);
    expect(new Set(outcomes.map(({ members }) => JSON.stringify(members))).size).toBe(1);
    expect(initialMembers).toHaveLength(3);
    const members = outcomes[0]?.members.map(({ id }) => id) ?? [];
    expect(nodes.filter((_id, index) => outcomes[index]?.kind === "founder")).toEqual(members);
  });

  it("waits for the expected number of nodes", async () => {
    const first = form("n2", 2);
    const early = await Promise.race([first, until(async () => (await registeredCount()) === 1)]);
    expect(early).toBeUndefined();

    const second = await form("n1", 2);

    expect((await first).kind).toBe("founder");
    expect(second.members.map(({ id }) => id)).toEqual(["n1", "n2"]);
  });

  it("does not wait for a timestamp written before Redis's clock was set back", async () => {
    const futureTimestamp = String(Date.now() + 86_400_000);
    await fixture.redis.withClient((client) => client.set(keys.since, futureTimestamp));

    expect((await form("n1", 1, 20)).kind).toBe("founder");
  });

  it("treats a later node as a joiner", async () => {
    const initialMember = await form("n1", 1);

    const joiner = await form("n2", 1);

    expect(joiner).toEqual({
      kind: "joiner",
      meshId: initialMember.meshId,
      members: initialMember.members,
      stateLost: false,
    });
  });

  it("forms no new mesh in a wiped registry while a node of the old one is alive", async () => {
    await fixture.bench.node("n1", existingMesh);
    await fixture.redis.flush();

    const outcome = await form("n2", 1, 800);

    expect(outcome).toEqual({ kind: "joiner", ...existingMesh, stateLost: false });
  });

  it("does not let a node that lost its Raft state bootstrap again", async () => {
    const initialMember = await form("n1", 1);
    const { writer } = await fixture.bench.node("n1");
    await writer.adopt(initialMember);

    const outcome = await form("n1", 1);

    expect(outcome).toMatchObject({
      kind: "joiner",
      meshId: initialMember.meshId,
      stateLost: true,
    });
  });

  it("does not let a node bootstrap from a rewritten record", async () => {
    await fixture.bench.node("n2", existingMesh);

    expect(await form("n1", 1)).toMatchObject({ kind: "joiner", meshId: "mesh-a" });
  });

  it("forms a mesh once Redis is available if it was down at startup", async () => {
    await fixture.redis.kill();
    const outcome = form("n1", 1);

    await fixture.redis.restart();

    expect((await outcome).kind).toBe("founder");
  });

  it("rejects with the signal's reason when aborted", async () => {
    const { registry } = await fixture.bench.node("n1");
    const stop = new AbortController();
    const outcome = registry.form(
      { nodeId: "n1", expectedNodes: 2, voters: 3, settleMs: 0 },
      stop.signal,
    );

    stop.abort(new Error("stopping"));

    await expect(outcome).rejects.toThrow("stopping");
  });
});

describe("a node with Raft state", () => {
  it("rewrites its mesh's missing record instead of forming a new mesh", async () => {
    await fixture.bench.node("n1", existingMesh);

    const formation = await fixture.redis.withClient((client) => client.get(keys.formation));

    expect(JSON.parse(formation ?? "null")).toEqual({ ...existingMesh, rewritten: true });
  });

  it("is rejected if another mesh has the same name, and leaves that mesh's record unchanged", async () => {
    await fixture.bench.node("n1", existingMesh);

    const otherMeshNode = fixture.bench.node("n2", { ...existingMesh, meshId: "mesh-b" });

    await expect(otherMeshNode).rejects.toThrow(MeshMismatch);
    expect(await fixture.redis.withClient((client) => client.smembers(keys.index))).toEqual(["n1"]);
    expect(await fixture.redis.withClient((client) => client.get(keys.formation))).toContain(
      "mesh-a",
    );
  });
});

const registeredCount = (): Promise<number> =>
  fixture.redis.withClient((client) => client.scard(keys.index));
