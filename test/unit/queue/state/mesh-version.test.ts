import { expect, test } from "vitest";
import { CommandBatch } from "../../../../src/gen/mesh/v1/command.js";
import {
  MeshVersion,
  SUPPORTED_VERSION,
  requireSupported,
  VersionTooNew,
} from "../../../../src/queue/state/mesh-version.js";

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

test("a mesh remembers that it encrypts, also across a snapshot", () => {
  const [version, restored] = [new MeshVersion(), new MeshVersion()];
  version.apply(1, { atMs: 1, commands: [], encrypted: true });
  version.apply(2, { atMs: 2, commands: [] });

  restored.restore(version.toSnapshot());

  expect(restored.isEncrypted).toBe(true);
});
