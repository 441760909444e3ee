// Tests that a backup file gives back what was packed into it.
import { mkdtemp, readFile, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import {
  BACKUP_FORMAT,
  packBackup,
  readManifest,
  unpackBackup,
} from "../../../../src/node/recovery/backup-file.js";

const MANIFEST = {
  format: BACKUP_FORMAT,
  mesh: "shop",
  meshId: "mesh",
  nodeId: "n1",
  lastIndex: 3,
  commit: 3,
  snapshotIndex: 0,
  takenAt: "2027-01-01T00:00:00.000Z",
  version: "1.0.0",
};

async function newFolder(): Promise<string> {
  const folder = await mkdtemp(path.join(tmpdir(), "taskmesh-backup-"));
  onTestFinished(() => rm(folder, { recursive: true }));
  return folder;
}

async function backupOf(log: Buffer): Promise<string> {
  const [folder, file] = [await newFolder(), path.join(await newFolder(), "backup.tgz")];
  await writeFile(path.join(folder, "identity"), "n1");
  await writeFile(path.join(folder, "log"), log);
  await packBackup(folder, file, MANIFEST);
  return file;
}

test("a backup opens however well its data compresses, and only its owner can read it", async () => {
  const log = Buffer.alloc(32 * 1024 * 1024, "x");
  const [file, target] = [await backupOf(log), await newFolder()];

  expect(await readManifest(file)).toEqual(MANIFEST);
  await unpackBackup(file, target);

  expect(log.equals(await readFile(path.join(target, "log")))).toBe(true);
  expect((await stat(file)).mode & 0o777).toBe(0o600);
});

test("a backup that was cut short is rejected", async () => {
  const file = await backupOf(Buffer.from("entries"));
  await writeFile(file, (await readFile(file)).subarray(0, -20));

  await expect(readManifest(file)).rejects.toThrow("cannot be read as a backup");
  await expect(unpackBackup(file, await newFolder())).rejects.toThrow("unexpected end of file");
});
