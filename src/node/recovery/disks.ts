// Reads the data directories of nodes, and writes the recovered one.
import { readdir, mkdir, mkdtemp, open, rename, rm } from "node:fs/promises";
import path from "node:path";
import { peekIdentity, type Membership, type StorageIdentity } from "../../raft/index.js";
import { RecoveryRefused, rejectionFrom } from "./errors.js";

// Inspects sibling data directories, such as those of `taskmesh up`, which may make a recovery unnecessary.

export interface Disk {
  readonly id: string;
  /** Undefined if it cannot be read. */
  readonly identity: StorageIdentity | undefined;
}

/** The non-empty directories under `nodesDir`, sorted by name. */
export async function listDisks(nodesDir: string): Promise<readonly Disk[]> {
  const names = await readdir(nodesDir).catch(() => []);
  const disks = await Promise.all(
    // A recovery's staging directories start with a dot.
    names
      .filter((name) => !name.startsWith("."))
      .sort()
      .map(async (id): Promise<readonly Disk[]> => {
        const folder = path.join(nodesDir, id);
        if ((await readdir(folder).catch(() => [])).length === 0) return [];
        return [{ id, identity: await peekIdentity(folder).catch(() => undefined) }];
      }),
  );
  return disks.flat();
}

/** The ID of a directory's mesh, after those of the meshes that it has replaced. */
export function lineageOf(identity: StorageIdentity | undefined): string[] {
  return identity === undefined ? [] : [...identity.supersedes, identity.meshId];
}

/** The reason against a recovery, if the disks show that it is unnecessary or already done. */
export function objectionOf(
  disks: readonly Disk[],
  meshId: string,
  { voters, outgoing }: Membership,
): string | undefined {
  const successor = disks.find(({ identity }) => identity?.supersedes.includes(meshId) === true);
  if (successor !== undefined) {
    return (
      `${successor.id} has already been recovered as a replacement for this mesh: start ` +
      "it, or move its data away first if that was a mistake"
    );
  }
  const presentIds = new Set(
    disks.filter(({ identity }) => identity?.meshId === meshId).map(({ id }) => id),
  );
  const isMajority = (members: Membership["voters"]): boolean =>
    members.filter(({ id }) => presentIds.has(id)).length > members.length / 2;
  const hasQuorum = isMajority(voters) && (outgoing.length === 0 || isMajority(outgoing));
  if (voters.length < 2 || !hasQuorum) return undefined;
  return (
    `the disks of ${[...presentIds].join(" and ")} are here, a majority of the voters: start ` +
    "them to avoid data loss. Move away any that are unreadable"
  );
}

// A recovered data directory. It is built in a staging directory and renamed once it is complete and synced. A
// node started from a partial one could vote with an older state than it had acknowledged. It could also
// bootstrap an empty mesh and overwrite Redis, the last copy of the queue.

export class StagedFolder {
  private constructor(
    /** The final location. */
    readonly folder: string,
    /** The staging directory, initially empty. */
    readonly stagingDir: string,
  ) {}

  /** @throws RecoveryRefused if the directory is not empty, or cannot be written */
  static async begin(folder: string): Promise<StagedFolder> {
    await requireEmpty(folder);
    return StagedFolder.nextTo(folder);
  }

  /** Like `begin`, for a caller that empties the directory before `commit`. */
  static async nextTo(folder: string): Promise<StagedFolder> {
    try {
      await mkdir(path.dirname(folder), { recursive: true, mode: 0o700 });
      // A unique name, because another recovery may be in progress.
      return new StagedFolder(folder, await mkdtemp(stagingPrefixOf(folder)));
    } catch (error) {
      throw rejectionFrom(error, `cannot write to ${path.dirname(folder)}`);
    }
  }

  /**
   * Moves the directory into place durably, and removes the leftovers of killed recoveries.
   * @throws RecoveryRefused if the destination is no longer empty
   */
  async commit(): Promise<void> {
    for (const name of await readdir(this.stagingDir))
      await fsyncPath(path.join(this.stagingDir, name));
    await fsyncPath(this.stagingDir);
    await requireEmpty(this.folder);
    await rename(this.stagingDir, this.folder);
    const nodesDir = path.dirname(this.folder);
    await fsyncPath(nodesDir);
    for (const name of await readdir(nodesDir)) {
      const leftover = path.join(nodesDir, name);
      if (leftover.startsWith(stagingPrefixOf(this.folder)))
        await rm(leftover, { recursive: true, force: true });
    }
  }

  /** Does nothing after `commit`. */
  async discard(): Promise<void> {
    await rm(this.stagingDir, { recursive: true, force: true });
  }
}

/** The path prefix of staging directories. A node's name cannot start with a dot. */
function stagingPrefixOf(folder: string): string {
  return path.join(path.dirname(folder), `.${path.basename(folder)}.recovering-`);
}

async function requireEmpty(folder: string): Promise<void> {
  if ((await readdir(folder).catch(() => [])).length === 0) return;
  throw new RecoveryRefused(
    `${folder} is not empty: recover from it ("taskmesh recover --id ${path.basename(folder)}"), or move it away first`,
  );
}

export async function fsyncPath(file: string): Promise<void> {
  const handle = await open(file, "r");
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}
