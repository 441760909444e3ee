// Installs pg-boss on demand.
import { existsSync } from "node:fs";
import path from "node:path";
import { build, CACHE_FOLDER } from "../headline/environments.js";

const VERSION = "12.45.0";
export const PG_BOSS = `pg-boss ${VERSION}`;

/**
 * Returns the directory of the package.
 * @throws MissingToolError
 */
export function installPgBoss(): string {
  const folder = path.join(CACHE_FOLDER, `pg-boss-${VERSION}`);
  const installed = path.join(folder, "node_modules/pg-boss");
  if (!existsSync(installed)) {
    const flags = ["--prefix", folder, "--ignore-scripts", "--no-audit"];
    build("the npm registry", "npm", ["install", ...flags, `pg-boss@${VERSION}`]);
  }
  return installed;
}
