// Keeps the data directory out of git, and other users out of it.
import { chmodSync, mkdirSync, readdirSync, writeFileSync } from "node:fs";
import path from "node:path";

const OWN_ENTRY =
  /^(nodes|redis|sentinel|backups|long-retention|\.DS_Store|.*\.(kernel-)?lock(\.holder)?)$/;

/** Does nothing if the directory has other files, as with `--data .`, because git would ignore those too. */
export function ignoreInGit(dataDir: string): void {
  try {
    if (!readdirSync(dataDir).every((name) => OWN_ENTRY.test(name))) return;
    writeFileSync(path.join(dataDir, ".gitignore"), "*\n", { flag: "wx" });
  } catch {
    // Another node was first, or only the node's own subdirectory is writable.
  }
}

/**
 * Creates a folder that only its owner can enter, or restricts an existing one. It is not for the data directory
 * itself, which can have other uses, as with `--data .`.
 */
export function makePrivateFolder(folder: string): void {
  try {
    mkdirSync(folder, { recursive: true, mode: 0o700 });
    chmodSync(folder, 0o700);
  } catch {
    // A mounted volume can belong to another user, and the files in it are private anyway. The caller reports a
    // folder that cannot be written when it stores its own data.
  }
}
