import { expect, test } from "vitest";
import { CommandBatch } from "../../../src/gen/mesh/v1/command.js";
import { adaptToMeshVersion } from "../../../src/queue/state/definition-rules.js";
import {
  MeshVersion,
  SUPPORTED_VERSION,
  requireSupported,
  VersionTooNew,
} from "../../../src/queue/state/mesh-version.js";
import { taskDefinition } from "../../support/queue-fixtures.js";

const activate = (version: number): CommandBatch => ({
  atMs: 1,
  commands: [{ kind: { $case: "activateVersion", value: { version } } }],
});

test("the mesh version is 1 until a later one is activated, and never decreases", () => {
  const version = new MeshVersion();
  expect(version.active).toBe(1);

  version.apply(1, activate(SUPPORTED_VERSION));
  version.apply(2, activate(0));

  expect(version.active).toBe(SUPPORTED_VERSION);
});

test("an entry of a later version is rejected with an error that names the fix", () => {
  const apply = (): void => new MeshVersion().apply(7, activate(SUPPORTED_VERSION + 1));

  expect(apply).toThrow(VersionTooNew);
  expect(apply).toThrow(`entry 7 of the log uses version ${SUPPORTED_VERSION + 1}`);
  expect(apply).toThrow("start the release that wrote it, or a later one");
});

test("an unknown command is rejected, not skipped", () => {
  // A command with an empty field 500, as a later release might write.
  const batch = CommandBatch.decode(Buffer.from([0x12, 0x03, 0xa2, 0x1f, 0x00]));

  expect(batch.commands).toHaveLength(1);
  expect(() => new MeshVersion().apply(3, batch)).toThrow(VersionTooNew);
});

test("a snapshot of a later version is rejected, and one without a version is version 1", () => {
  const version = new MeshVersion();
  const read = (): number => requireSupported(SUPPORTED_VERSION + 1, "the snapshot");
  expect(read).toThrow("the snapshot uses version");

  version.restore([]);

  expect(version.active).toBe(1);
});

test("before version 2, a task's parent is dropped and its metadata is rejected", () => {
  const child = taskDefinition("t1", { parent: "t0" });
  const withMetadata = taskDefinition("t1", { metadata: { order: "1042" } });

  expect(adaptToMeshVersion(child, 2)).toBe(child);
  const linked = { ...child, after: ["a"], joinsParent: true, holdsDependencies: true };
  expect(adaptToMeshVersion(linked, 3)).toEqual(linked);
  expect(adaptToMeshVersion(linked, 2)).toEqual({ ...child, after: ["a"] });
  const withManyDependencies = {
    ...linked,
    after: Array.from({ length: 101 }, (_, i) => `task-${i}`),
  };
  expect(() => adaptToMeshVersion(withManyDependencies, 2)).toThrow(
    "after with more than 100 tasks requires mesh version 3",
  );
  expect(adaptToMeshVersion(withMetadata, 2)).toBe(withMetadata);
  expect(adaptToMeshVersion(child, 1)).toEqual({ ...child, parent: "" });
  expect(() => adaptToMeshVersion(withMetadata, 1)).toThrow(/^metadata requires every node/);
  const keyed = { ...child, concurrencyKey: "tenant" };
  expect(adaptToMeshVersion(keyed, 3)).toBe(keyed);
  expect(() => adaptToMeshVersion(keyed, 2)).toThrow("concurrencyKey requires mesh version 3");
});
