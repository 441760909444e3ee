// Installs DBOS on demand.
import { existsSync } from "node:fs";
import path from "node:path";
import { build, CACHE_FOLDER } from "../headline/environments.js";
import { findPostgres } from "../systems/postgres.js";

const VERSION = "5.3.0";
const PACKAGE = "@dbos-inc/dbos-sdk";
export const DBOS = `DBOS ${VERSION}`;

/**
 * Returns the directory from which DBOS can be imported.
 * @throws MissingToolError
 */
export function installDbos(): string {
  findPostgres();
  const folder = path.join(CACHE_FOLDER, `dbos-${VERSION}`);
  if (!existsSync(path.join(folder, "node_modules", PACKAGE))) {
    const flags = ["--prefix", folder, "--ignore-scripts", "--no-audit"];
    build("the npm registry", "npm", ["install", ...flags, `${PACKAGE}@${VERSION}`]);
  }
  return folder;
}
