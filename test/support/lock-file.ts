// Speeds up the installs of tests that copy a project with a lock file.
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";

interface LockedPackage {
  /** Set if the package is installed under an alias. */
  readonly name?: string;
  readonly version: string;
  readonly integrity?: string;
  resolved?: string;
}

/** npm replaces this with the configured registry. */
const DEFAULT_REGISTRY = "https://registry.npmjs.org";

/**
 * Adds each tarball's URL to the lock file in `folder`. Without it, npm downloads and parses the metadata of every
 * version of the package. The locked hashes still decide what is installed.
 */
export function addTarballUrls(folder: string): void {
  const file = path.join(folder, "package-lock.json");
  const lock = JSON.parse(readFileSync(file, "utf8")) as {
    packages: Record<string, LockedPackage>;
  };
  for (const [location, locked] of Object.entries(lock.packages)) {
    if (locked.integrity === undefined) continue;
    const name = locked.name ?? location.replace(/^.*node_modules\//, "");
    locked.resolved ??= `${DEFAULT_REGISTRY}/${name}/-/${path.posix.basename(name)}-${locked.version}.tgz`;
  }
  writeFileSync(file, JSON.stringify(lock, undefined, 2));
}
