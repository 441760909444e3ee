// The data folder of a node as a recovery makes it: aside, and put in its place once it is whole and on the
// disk. A node that was started on half of one would vote with an older state than it had promised, or found
// an empty mesh and bring Redis, the last copy of the queue, to what that has.
import { mkdir, mkdtemp, open, readdir, rename, rm } from "node:fs/promises";
import path from "node:path";
import { RecoveryRefused, refusalFrom } from "./errors.js";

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
      throw refusalFrom(error, `cannot write to ${path.dirname(folder)}`);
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
