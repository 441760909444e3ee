// The data folders of nodes that lie beside one another, as those of `taskmesh up` do: what is there need not
// be given up.
import { readdir } from "node:fs/promises";
import path from "node:path";
import { identityIn, type Membership, type StorageIdentity } from "../../raft/index.js";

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
