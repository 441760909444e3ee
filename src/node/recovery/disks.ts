// Reads the data directories of nodes, and writes the recovered one.
import { readdir, mkdir, mkdtemp, open, rename, rm } from "node:fs/promises";
import path from "node:path";
import { identityIn, type Membership, type StorageIdentity } from "../../raft/index.js";
import { RecoveryRefused, rejectionFrom } from "./errors.js";

// The data folders of nodes that lie beside one another, as those of `taskmesh up` do: what is there need not
// be given up.

export interface Disk {
  readonly id: string;
  /** Undefined where it cannot be read. */
  readonly identity: StorageIdentity | undefined;
}

/** Of the folders below `nodes` those that are not empty, by name. */
export async function disksIn(nodes: string): Promise<readonly Disk[]> {
  const names = await readdir(nodes).catch(() => []);
  const disks = await Promise.all(
    // What a recovery makes aside begins with a dot.
    names
      .filter((name) => !name.startsWith("."))
      .sort()
      .map(async (id): Promise<readonly Disk[]> => {
        const folder = path.join(nodes, id);
        if ((await readdir(folder).catch(() => [])).length === 0) return [];
        return [{ id, identity: await identityIn(folder).catch(() => undefined) }];
      }),
  );
  return disks.flat();
}

/** Why a mesh need not be given up, or has been already, by the disks that are there. */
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
  const here = new Set(
    disks.filter(({ identity }) => identity?.meshId === meshId).map(({ id }) => id),
  );
  const isMajority = (all: Membership["voters"]): boolean =>
    all.filter(({ id }) => here.has(id)).length > all.length / 2;
  const isWhole = isMajority(voters) && (outgoing.length === 0 || isMajority(outgoing));
  if (voters.length < 2 || !isWhole) return undefined;
  return (
    `the disks of ${[...here].join(" and ")} are here, a majority of the voters: start ` +
    "them to avoid data loss. Move away any that are unreadable"
  );
}

// The data folder of a node as a recovery makes it: aside, and put in its place once it is whole and on the
// disk. A node that was started on half of one would vote with an older state than it had promised, or found
// an empty mesh and bring Redis, the last copy of the queue, to what that has.

export class NewFolder {
  private constructor(
    /** Where the node will look for it. */
    readonly folder: string,
    /** Where it is made: empty at first. */
    readonly aside: string,
  ) {}

  /** @throws RecoveryRefused where there is something in its place, or nothing can be written */
  static async begin(folder: string): Promise<NewFolder> {
    await requireEmpty(folder);
    try {
      await mkdir(path.dirname(folder), { recursive: true });
      // Of its own, as another recovery may be under way.
      return new NewFolder(folder, await mkdtemp(asideOf(folder)));
    } catch (error) {
      throw rejectionFrom(error, `cannot write to ${path.dirname(folder)}`);
    }
  }

  /**
   * Durable when it resolves; what recoveries that were killed have left aside is removed.
   * @throws RecoveryRefused where something has come to its place meanwhile
   */
  async place(): Promise<void> {
    for (const name of await readdir(this.aside)) await sync(path.join(this.aside, name));
    await sync(this.aside);
    await requireEmpty(this.folder);
    await rename(this.aside, this.folder);
    const nodes = path.dirname(this.folder);
    await sync(nodes);
    for (const name of await readdir(nodes)) {
      const left = path.join(nodes, name);
      if (left.startsWith(asideOf(this.folder))) await rm(left, { recursive: true, force: true });
    }
  }

  /** Does nothing once it is in its place. */
  async discard(): Promise<void> {
    await rm(this.aside, { recursive: true, force: true });
  }
}

/** What the names of all that is made aside begin with. No name of a node begins with a dot. */
function asideOf(folder: string): string {
  return path.join(path.dirname(folder), `.${path.basename(folder)}.recovering-`);
}

async function requireEmpty(folder: string): Promise<void> {
  if ((await readdir(folder).catch(() => [])).length === 0) return;
  throw new RecoveryRefused(
    `${folder} is not empty: recover from it ("taskmesh recover --id ${path.basename(folder)}"), or move it away first`,
  );
}

async function sync(file: string): Promise<void> {
  const handle = await open(file, "r");
  try {
    await handle.sync();
  } finally {
    await handle.close();
  }
}
