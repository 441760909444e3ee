// The file system operations that storage uses, behind an interface so that tests can inject failures.
import { readSync } from "node:fs";
import { type FileHandle, mkdir, open, readdir, rename, unlink } from "node:fs/promises";
import path from "node:path";
import { errorCode } from "./errors.js";

/** "create" truncates an existing file, and "edit" requires one. All modes allow reading. */
export type OpenMode = "read" | "edit" | "create";

export interface OpenFile {
  /** The size when the file was opened. */
  readonly sizeBytes: number;
  /** Writes all of `bytes` at `position`. */
  write(bytes: Uint8Array, position: number): Promise<void>;
  /** Resolves when the file's data and size are durable. */
  sync(): Promise<void>;
  truncate(sizeBytes: number): Promise<void>;
  /** Fills `into`, unless the file ends first. Returns the number of bytes read. */
  read(into: Uint8Array, position: number): Promise<number>;
  readSync(into: Uint8Array, position: number): number;
  close(): Promise<void>;
}

export interface FileSystem {
  open(file: string, mode: OpenMode): Promise<OpenFile>;
  /** Returns the names in the directory, sorted. */
  list(dir: string): Promise<readonly string[]>;
  rename(from: string, to: string): Promise<void>;
  remove(file: string): Promise<void>;
  /** Creates the directory and any missing parents, durably. */
  createDirectory(dir: string): Promise<void>;
  /** Resolves when the directory's creations, renames and removals are durable. */
  syncDirectory(dir: string): Promise<void>;
}

const FLAGS = { read: "r", edit: "r+", create: "w+" } as const satisfies Record<OpenMode, string>;

export const nodeFileSystem: FileSystem = {
  open: async (file, mode) => {
    const handle = await open(file, FLAGS[mode], 0o600);
    try {
      return new NodeFile(handle, (await handle.stat()).size);
    } catch (error) {
      await handle.close();
      throw error;
    }
  },
  list: async (dir) => (await readdir(dir)).sort(),
  rename,
  remove: unlink,
  createDirectory: async (dir) => {
    const firstCreated = await mkdir(dir, { recursive: true, mode: 0o700 });
    if (firstCreated === undefined) return;
    const existingAncestor = path.dirname(firstCreated);
    let parent = path.dirname(path.resolve(dir));
    while (parent !== existingAncestor && parent !== path.dirname(parent)) {
      await syncDirectory(parent);
      parent = path.dirname(parent);
    }
    await syncDirectory(parent);
  },
  syncDirectory,
};

async function syncDirectory(dir: string): Promise<void> {
  // Windows cannot open directories, and its file systems journal directory changes.
  if (process.platform === "win32") return;
  const handle = await open(dir, "r");
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}

class NodeFile implements OpenFile {
  readonly #handle: FileHandle;
  constructor(
    handle: FileHandle,
    readonly sizeBytes: number,
  ) {
    this.#handle = handle;
  }

  /** Even a write to the page cache blocks if the disk hangs, and the node must keep running to report that. */
  async write(bytes: Uint8Array, position: number): Promise<void> {
    for (let transferred = 0; transferred < bytes.byteLength;) {
      const rest = bytes.subarray(transferred);
      const { bytesWritten } = await this.#handle.write(
        rest,
        0,
        rest.length,
        position + transferred,
      );
      transferred += bytesWritten;
    }
  }

  sync(): Promise<void> {
    return this.#handle.datasync();
  }

  truncate(sizeBytes: number): Promise<void> {
    return this.#handle.truncate(sizeBytes);
  }

  async read(into: Uint8Array, position: number): Promise<number> {
    let transferred = 0;
    while (transferred < into.byteLength) {
      const rest = into.subarray(transferred);
      const { bytesRead } = await this.#handle.read(rest, 0, rest.length, position + transferred);
      if (bytesRead === 0) break;
      transferred += bytesRead;
    }
    return transferred;
  }

  readSync(into: Uint8Array, position: number): number {
    let transferred = 0;
    while (transferred < into.byteLength) {
      const rest = into.subarray(transferred);
      const bytesRead = readSync(this.#handle.fd, rest, 0, rest.length, position + transferred);
      if (bytesRead === 0) break;
      transferred += bytesRead;
    }
    return transferred;
  }

  close(): Promise<void> {
    return this.#handle.close();
  }
}

export async function readEntireFile(
  files: FileSystem,
  file: string,
  allocate: (sizeBytes: number) => Buffer = (sizeBytes) => Buffer.allocUnsafe(sizeBytes),
): Promise<Buffer> {
  const handle: OpenFile = await files.open(file, "read");
  try {
    const bytes = allocate(handle.sizeBytes);
    return bytes.subarray(0, await handle.read(bytes, 0));
  } finally {
    await handle.close();
  }
}

/** Creates a file and syncs its content. The caller must sync the directory. */
export async function writeEntireFile(
  files: FileSystem,
  file: string,
  data: Buffer,
): Promise<void> {
  const handle = await files.open(file, "create");
  try {
    await handle.write(data, 0);
    await handle.sync();
  } finally {
    await handle.close();
  }
}

export async function removeIfPresent(files: FileSystem, file: string): Promise<void> {
  try {
    await files.remove(file);
  } catch (error) {
    if (errorCode(error) !== "ENOENT") throw error;
  }
}
