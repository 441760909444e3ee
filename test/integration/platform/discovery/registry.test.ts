// Tests the registry against a real Redis, including record changes and Redis faults.
import { describe, expect, it, onTestFinished } from "vitest";
import { RegistryKeys } from "../../../../src/platform/discovery/keys.js";
import { decodeNodeRecord, encodeNodeRecord } from "../../../../src/platform/discovery/records.js";
import type { RegistryChange } from "../../../../src/platform/discovery/registry-watch.js";
import { recordOf, useRegistryFixture } from "./registry-harness.js";
import { until } from "../../../support/platform/discovery/until.js";

const keys = new RegistryKeys("test");
const ids = (records: readonly { readonly id: string }[]): string[] => records.map(({ id }) => id);

const fixture = useRegistryFixture();

describe("a node's record", () => {
  it("reads back as it was written", () => {
    const record = { ...recordOf("n1"), meshId: "m" };

    expect(decodeNodeRecord(encodeNodeRecord(record))).toEqual(record);
  });

  it.each(["", "{", "[]", '{"id":"n1"}', '{"id":"n1","address":"nowhere"}'])(
    "is rejected if malformed: %s",
    (text) => {
      expect(decodeNodeRecord(text)).toBeUndefined();
    },
  );

  it("expires and leaves the index when its node crashes", async () => {
    const { registry } = await fixture.bench.node("n1");
    await fixture.redis.withClient(async (client) => {
      const record = encodeNodeRecord({ ...recordOf("n2"), meshId: undefined });
      await until(async () => {
        // Like a heartbeat, this writes both: a read removes an ID without a record from the index.
        await client.multi().set(keys.node("n2"), record, "PX", 300).sadd(keys.index, "n2").exec();
        return registry.watch.get("n2") !== undefined;
      });
    });

    await until(() => registry.watch.get("n2") === undefined);

    expect(await fixture.redis.withClient((client) => client.smembers(keys.index))).toEqual(["n1"]);
    expect(ids(registry.watch.records())).toEqual(["n1"]);
  });

  it("has no error once a renewal succeeds again", async () => {
    const registry = await fixture.bench.registry({ heartbeatMs: 60_000, ttlMs: 120_000 });
    const writer = registry.createWriter(recordOf("n1"), undefined);
    onTestFinished(() => writer.stop());
    await writer.start();
    await fixture.redis.set("min-replicas-to-write", 1);
    await writer.update({});
    const whileRejected = writer.lastErrorReply;
    await fixture.redis.set("min-replicas-to-write", 0);

    await writer.update({});

    expect(whileRejected).toContain("NOREPLICAS");
    expect(writer.lastErrorReply).toBeUndefined();
  });
});

describe("two processes with the same id", () => {
  it("one without state neither replaces nor removes a member's record", async () => {
    const { writer: member } = await fixture.bench.node("n1", { meshId: "m", members: [] });
    const stored = () => fixture.redis.withClient((client) => client.get(keys.node("n1")));

    const { writer: empty } = await fixture.bench.node("n1");

    expect(await stored()).toBe(encodeNodeRecord(member.record));
    await empty.stop();
    expect(await stored()).toBe(encodeNodeRecord(member.record));
  });

  it("detect each other, and a process's own updates do not count as a rival", async () => {
    const { writer: first } = await fixture.bench.node("n1");
    const rivalStartTimes: number[] = [];
    first.onDuplicateNode(({ startedAtMs }) => rivalStartTimes.push(startedAtMs));
    await first.update({ draining: true });
    await first.update({ draining: false });
    expect(rivalStartTimes).toEqual([]);

    const registry = await fixture.bench.registry();
    const startedAtMs = 1_800_000_000_000;
    const second = registry.createWriter({ ...recordOf("n1"), startedAtMs }, undefined);
    await second.start();

    await until(() => rivalStartTimes.includes(startedAtMs));
    await second.stop();
  });
});

describe("the watch", () => {
  it("reports nodes that register, change and leave, without waiting for the periodic refresh", async () => {
    const registry = await fixture.bench.registry({ refreshMs: 60_000, missingGraceMs: 60_000 });
    const changes: RegistryChange[] = [];
    registry.watch.onChange((change) => changes.push(change));

    const { writer } = await fixture.bench.node("n1");
    await until(() => changes.some((change) => change.added.some(({ id }) => id === "n1")));
    await writer.update({ draining: true });
    await until(() => changes.some((change) => change.updated.some(({ draining }) => draining)));
    await writer.stop();
    await until(() => changes.some((change) => change.removed.length === 1));

    expect(registry.watch.records()).toEqual([]);
  });

  it("skips a malformed record and keeps the others", async () => {
    const { registry } = await fixture.bench.node("n1");
    await fixture.redis.withClient(async (client) => {
      await client.set(keys.node("n9"), "{garbage");
      await client.sadd(keys.index, "n9");
    });

    await registry.watch.refresh();

    expect(ids(registry.watch.records())).toEqual(["n1"]);
  });

  it("keeps its records while Redis is down, and reports the outage", async () => {
    const { registry } = await fixture.bench.node("n1");
    await fixture.bench.node("n2");
    await until(() => registry.watch.records().length === 2);

    await fixture.redis.kill();
    await until(() => !registry.watch.redisReachable);
    expect(await registry.watch.refresh()).toBe(false);

    expect(ids(registry.watch.records())).toEqual(["n1", "n2"]);
    await fixture.redis.restart();
  });

  it("reports a stalled Redis as unreachable", async () => {
    const registry = await fixture.bench.registry({
      redis: { endpoint: { url: fixture.redis.url }, commandTimeoutMs: 100 },
    });
    expect(registry.watch.redisReachable).toBe(true);

    fixture.redis.freeze();
    await until(() => !registry.watch.redisReachable);
    fixture.redis.thaw();

    await until(() => registry.watch.redisReachable);
  });

  it("starts while Redis is down and finds the nodes once it is up", async () => {
    await fixture.redis.kill();
    const { registry } = await fixture.bench.node("n1");
    expect(registry.watch.redisReachable).toBe(false);

    await fixture.redis.restart();
    await until(() => registry.watch.get("n1") !== undefined);

    expect(registry.watch.redisReachable).toBe(true);
  });
});

describe("a node that a newer incarnation has replaced", () => {
  const members = [{ id: "n1", address: "127.0.0.1:50001" }];
  const meshWithIncarnation = (incarnation: number) => ({ meshId: "m", members, incarnation });

  it("cannot register, and the error includes the replacement's address", async () => {
    const { writer: oldWriter } = await fixture.bench.node("n2", meshWithIncarnation(0));
    await fixture.bench.node("n2", meshWithIncarnation(7));

    await expect(oldWriter.update({ address: "127.0.0.1:1" })).rejects.toThrow(
      "another n2 (127.0.0.1:50002) has joined the mesh since",
    );
    const record = await fixture.redis.withClient((client) => client.get(keys.node("n2")));
    expect(decodeNodeRecord(record ?? "")).toMatchObject({ incarnation: 7 });
  });
});

describe("a recovered mesh", () => {
  const lost = { meshId: "lost", members: [{ id: "n1", address: "127.0.0.1:50001" }] };
  const recovered = { ...lost, meshId: "refounded", supersedes: ["lost"] };

  it("supersedes the old mesh, whose nodes can no longer register", async () => {
    const { writer: oldWriter } = await fixture.bench.node("n2", lost);
    const superseded = new Promise<Error>((resolve) => oldWriter.onSuperseded(resolve));
    await fixture.bench.node("n1", recovered);

    // A running node is notified too, because it may have been stalled during the recovery.
    expect((await superseded).message).toContain(
      'node n2 belongs to mesh lost, which "taskmesh recover" replaced',
    );
    await expect(oldWriter.adopt(lost)).rejects.toThrow("replaced with mesh refounded");
    const [formation, stateful] = await fixture.redis.withClient((client) =>
      Promise.all([client.get(keys.formation), client.smembers(keys.stateful)]),
    );
    expect(JSON.parse(formation ?? "null")).toMatchObject({ meshId: "refounded", rewritten: true });
    expect(stateful).toEqual(["n1"]);
  });

  it("does not supersede an unrelated mesh", async () => {
    await fixture.bench.node("n2", { ...lost, meshId: "a third one" });

    await expect(fixture.bench.node("n1", recovered)).rejects.toThrow(
      "the registry holds mesh a third one",
    );
  });
});

describe("after Redis loses its data", () => {
  const mesh = { meshId: "mesh-a", members: [{ id: "n1", address: "127.0.0.1:50001" }] };

  it.each(["restarted empty", "wiped"])(
    "(%s) the records and the formation are restored",
    async (dataLoss) => {
      const { registry } = await fixture.bench.node("n1", mesh);
      await fixture.bench.node("n2", mesh);
      await until(() => registry.watch.records().length === 2);
      const removed: string[] = [];
      registry.watch.onChange((change) => removed.push(...ids(change.removed)));

      if (dataLoss === "wiped") await fixture.redis.flush();
      else await fixture.redis.kill().then(() => fixture.redis.restart());
      await until(() =>
        fixture.redis.withClient((client) => client.scard(keys.index)).then((count) => count === 2),
      );

      const formation = await fixture.redis.withClient((client) => client.get(keys.formation));
      expect(JSON.parse(formation ?? "null")).toEqual({ ...mesh, rewritten: true });
      await registry.watch.refresh();
      expect(ids(registry.watch.records())).toEqual(["n1", "n2"]);
      expect(removed).toEqual([]);
    },
  );
});
