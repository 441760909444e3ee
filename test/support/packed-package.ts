// Packs this build once for all tests that install it.
import { execFile } from "node:child_process";
import { copyFileSync, existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { promisify } from "node:util";
import { waitForLock } from "../../src/bootstrap/process-lock.mjs";
import { VERSION } from "../../src/platform/config/version.js";
import { buildCli, packageRoot, plainEnvironment } from "./built-cli.js";

const FOLDER = path.join(packageRoot, "node_modules/.cache/taskmesh-pack");
const NAME = `taskmesh-${VERSION}.tgz`;
/** The stamps cover the source and package.json. */
const INPUTS = [
  ...["dist/.stamp", "dist/dashboard/.stamp", "cluster.config.json"],
  ...readdirSync(path.join(packageRoot, "deploy/helm"), { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => path.relative(packageRoot, path.join(entry.parentPath, entry.name))),
];

/** Has the effect of `npm pack` in `destination`, and returns the tarball's path. */
export async function packInto(destination: string): Promise<string> {
  buildCli();
  const inputs = INPUTS.map((file) => readFileSync(path.join(packageRoot, file), "utf8")).join();
  const stamp = path.join(FOLDER, "inputs");
  const lock = await waitForLock(FOLDER, "pack", () => undefined);
  try {
    if (!existsSync(stamp) || readFileSync(stamp, "utf8") !== inputs) {
      const args = ["pack", "--silent", "--ignore-scripts", "--pack-destination", FOLDER];
      await promisify(execFile)("npm", args, { cwd: packageRoot, env: plainEnvironment() });
      writeFileSync(stamp, inputs);
    }
    copyFileSync(path.join(FOLDER, NAME), path.join(destination, NAME));
  } finally {
    lock.release();
  }
  return path.join(destination, NAME);
}
