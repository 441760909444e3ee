// A file system that simulates power loss. Each unsynced sector and each unsynced create, rename or remove
// independently reaches the disk or is lost.
import { open, rename, rm, stat, truncate, writeFile } from "node:fs/promises";
import path from "node:path";
import type { FileSystem } from "../../../../src/raft/index.js";
import {
  nodeFileSystem,
  type OpenFile,
  type OpenMode,
} from "../../../../src/raft/storage/index.js";
import { readEntireFile } from "../../../../src/raft/storage/file-system.js";
import { crashCopy } from "../../../support/raft/storage/support.js";

const SECTOR_BYTES = 64;

interface UnsyncedWrite {
  readonly file: LossyFile;
  readonly position: number;
  /** The overwritten bytes, up to the previous end of the file. */
  readonly before: Buffer;
  readonly sizeBefore: number;
  readonly length: number;
}

type UnsyncedDirectoryChange =
  | { readonly kind: "created"; readonly name: string }
  | { readonly kind: "renamed"; readonly from: string; readonly to: string }
  | { readonly kind: "removed"; readonly name: string; readonly bytes: Buffer };

export class PowerLoss extends Error {
  override readonly name = "PowerLoss";
}

export class LossyDisk implements FileSystem {
  /** Number of steps until the power fails. */
  stepsLeft = Infinity;
  writes: UnsyncedWrite[] = [];
  #directoryChanges: UnsyncedDirectoryChange[] = [];
  readonly #files = new Set<LossyFile>();

  /** @throws PowerLoss */
  step(): void {
    if (this.stepsLeft <= 0) throw new PowerLoss("simulated power loss");
    this.stepsLeft -= 1;
  }

  async open(file: string, mode: OpenMode): Promise<OpenFile> {
    if (mode === "create") {
      this.step();
      this.#discardWrites(file);
      this.#directoryChanges.push({ kind: "created", name: file });
    }
    const opened = new LossyFile(this, file, await nodeFileSystem.open(file, mode));
    this.#files.add(opened);
    return opened;
  }

  list(dir: string): Promise<readonly string[]> {
    return nodeFileSystem.list(dir);
  }

  async rename(from: string, to: string): Promise<void> {
    this.step();
    await nodeFileSystem.rename(from, to);
    for (const file of this.#files) if (file.name === from) file.name = to;
    this.#directoryChanges.push({ kind: "renamed", from, to });
  }

  async remove(name: string): Promise<void> {
    this.step();
    const bytes = await readEntireFile(nodeFileSystem, name);
    await nodeFileSystem.remove(name);
    this.#discardWrites(name);
    this.#directoryChanges.push({ kind: "removed", name, bytes });
  }

  /** Discards the unsynced writes of a removed file. */
  #discardWrites(name: string): void {
    for (const file of this.#files) if (file.name === name) this.#files.delete(file);
    this.writes = this.writes.filter(({ file }) => file.name !== name);
  }

  createDirectory(dir: string): Promise<void> {
    return nodeFileSystem.createDirectory(dir);
  }

  async syncDirectory(dir: string): Promise<void> {
    this.step();
    await nodeFileSystem.syncDirectory(dir);
    this.#directoryChanges = [];
  }

  /** Returns a copy of the folder as a power loss would leave it. */
  async afterPowerLoss(dir: string, random: () => number): Promise<string> {
    const copy = await crashCopy(dir);
    const inCopy = (file: string) => path.join(copy, path.basename(file));
    for (const write of this.writes.toReversed())
      await revertSectors(write, inCopy(write.file.name), random);
    for (const change of this.#directoryChanges.toReversed()) {
      if (random() < 0.5) continue;
      switch (change.kind) {
        case "created":
          await rm(inCopy(change.name), { force: true });
          break;
        case "renamed":
          await rename(inCopy(change.to), inCopy(change.from)).catch(() => undefined);
          break;
        case "removed":
          await writeFile(inCopy(change.name), change.bytes);
          break;
      }
    }
    return copy;
  }
}

class LossyFile implements OpenFile {
  readonly #disk: LossyDisk;
  readonly #file: OpenFile;
  readonly sizeBytes: number;
  #length: number;

  constructor(
    disk: LossyDisk,
    public name: string,
    file: OpenFile,
  ) {
    this.#disk = disk;
    this.#file = file;
    this.sizeBytes = file.sizeBytes;
    this.#length = file.sizeBytes;
  }

  async write(bytes: Uint8Array, position: number): Promise<void> {
    this.#disk.step();
    const before = Buffer.alloc(Math.max(0, Math.min(bytes.byteLength, this.#length - position)));
    await this.#file.read(before, position);
    await this.#file.write(bytes, position);
    const { byteLength: length } = bytes;
    this.#disk.writes.push({ file: this, position, before, sizeBefore: this.#length, length });
    this.#length = Math.max(this.#length, position + length);
  }

  async sync(): Promise<void> {
    this.#disk.step();
    await this.#file.sync();
    this.#disk.writes = this.#disk.writes.filter(({ file }) => file !== this);
  }

  async truncate(sizeBytes: number): Promise<void> {
    this.#disk.step();
    await this.#file.truncate(sizeBytes);
    this.#length = sizeBytes;
  }

  read(into: Uint8Array, position: number): Promise<number> {
    return this.#file.read(into, position);
  }

  readSync(into: Uint8Array, position: number): number {
    return this.#file.readSync(into, position);
  }

  close(): Promise<void> {
    return this.#file.close();
  }
}

/** Reverts random sectors of a write, and sometimes the growth of the file. */
async function revertSectors(
  write: UnsyncedWrite,
  file: string,
  random: () => number,
): Promise<void> {
  if ((await stat(file).catch(() => undefined)) === undefined) return;
  const handle = await open(file, "r+");
  const previousBytes = Buffer.alloc(write.length);
  write.before.copy(previousBytes);
  for (let offset = 0; offset < write.length; offset += SECTOR_BYTES) {
    if (random() < 0.5) continue;
    const length = Math.min(SECTOR_BYTES, write.length - offset);
    await handle.write(previousBytes, offset, length, write.position + offset);
  }
  await handle.close();
  if (random() < 0.3) {
    const growthBytes = write.position + write.length - write.sizeBefore;
    await truncate(file, write.sizeBefore + Math.floor(random() * Math.max(0, growthBytes)));
  }
}
