// The "prepare" script: builds the package when another project installs it from git or a directory.
import { resolve } from "node:path";
import { packageRoot, printSetupError, setup, SetupError } from "./setup.mjs";

// npm also runs this after `npm ci` in the checkout itself. That needs no build, because every
// command builds on demand, and with --omit=dev there is no compiler.
const isOwnInstall = process.env["npm_config_local_prefix"] === resolve(packageRoot);

// npm leaks --global into the nested install that prepares a git dependency. That install replaces
// the half-extracted package with a link to a temporary clone, which no script can repair.
const isGlobalGitInstall =
  process.env["_PACOTE_NO_PREPARE_"] !== undefined &&
  (process.env["npm_config_global"] === "true" || process.env["npm_config_location"] === "global");

try {
  if (isGlobalGitInstall) {
    throw new SetupError(
      'npm cannot build a git URL during a global install; run: npm install --global "./$(npm pack --silent GIT_URL)"',
    );
  }
  if (!isOwnInstall) await setup();
} catch (error) {
  printSetupError(error);
  process.exitCode = 1;
}
