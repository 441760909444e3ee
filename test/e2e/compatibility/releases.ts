// Builds released commits from the git history, each with its own lock file and build tools.
import { execFile, spawnSync } from "node:child_process";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { homedir } from "node:os";
import path from "node:path";
import { promisify } from "node:util";
import { waitForLock } from "../../../src/bootstrap/process-lock.mjs";
import { packageRoot, plainEnvironment, REGISTRY_CERTIFICATES } from "../../support/built-cli.js";
import { addTarballUrls } from "../../support/lock-file.js";

export interface Release {
  readonly commit: string;
  readonly formatVersion: number;
}

/** Oldest first. */
export const RELEASES = JSON.parse(
  readFileSync(new URL("releases.json", import.meta.url), "utf8"),
) as readonly Release[];

/** The only release that can run alongside this build. */
export const LATEST_RELEASE = RELEASES.at(-1) as Release;

/** 0.6.0, the last release whose workers record steps with the old protocol. */
export const RELEASE_WITH_OLD_STEPS = RELEASES.find((one) => one.formatVersion === 8) as Release;

/** False in a shallow clone or a source archive. */
export const hasHistory =
  spawnSync("git", ["cat-file", "-e", LATEST_RELEASE.commit], { cwd: packageRoot }).status === 0;

export const BUILD_TIMEOUT_MS = 600_000;

// Outside the checkout, so that a release cannot resolve the checkout's node_modules.
const CACHE_FOLDER = path.join(homedir(), ".cache/taskmesh-test-releases");

/** They build every released Python SDK, whose own pin of grpcio-tools has no wheel for Python 3.15. */
const PYTHON_BUILD_PACKAGES = ["hatchling>=1.27", "grpcio-tools==1.86.1"];

const run = (cwd: string, program: string, ...args: string[]) =>
  promisify(execFile)(program, args, { cwd, env: plainEnvironment(REGISTRY_CERTIFICATES) });

/** Returns the root directory of the built release. */
export function buildRelease({ commit }: Release): Promise<string> {
  return cached(commit, async (root) => {
    await run(packageRoot, "git", "archive", "--output", path.join(root, "source.tar"), commit);
    await run(root, "tar", "-xf", "source.tar");
    addTarballUrls(root);
    skipTypeCheck(root);
    await run(root, process.execPath, "src/bootstrap/setup.mjs");
  });
}

/** A release has passed its type check, and the compiler emits the same code without it. */
function skipTypeCheck(root: string): void {
  editFile(root, "tsconfig.build.json", (text) =>
    text.replace('"compilerOptions": {', '$& "noCheck": true,'),
  );
}

function editFile(root: string, name: string, edit: (text: string) => string): void {
  const file = path.join(root, name);
  writeFileSync(file, edit(readFileSync(file, "utf8")));
}

/** Returns a Python interpreter that has the release's SDK installed. */
export async function installReleasedPython(release: Release): Promise<string> {
  const sdk = path.join(await buildRelease(release), "clients/python");
  const environment = await cached(`${release.commit}-python`, async (root) => {
    const builder = await installPythonBuilder();
    const wheels = path.join(root, "wheels");
    await run(root, "python3", "-m", "venv", "--without-pip", ".");
    await run(sdk, builder, "-m", "hatchling", "build", "--target", "wheel", "--directory", wheels);
    const install = ["--python", pythonIn(root), "install", "--quiet", ...readdirSync(wheels)];
    await run(wheels, builder, "-m", "pip", ...install);
  });
  return pythonIn(environment);
}

/** Returns a directory for PYTHONPATH. */
export function installCelery(): Promise<string> {
  return cached("celery", async (root) => {
    const install = ["install", "--quiet", "--target", root, "celery==5.7.*"];
    await run(root, await installPythonBuilder(), "-m", "pip", ...install);
  });
}

/** Returns an interpreter with pip and the build tools. Installing them takes longer than building an SDK. */
async function installPythonBuilder(): Promise<string> {
  const environment = await cached("python-builder", async (root) => {
    await run(root, "python3", "-m", "venv", ".");
    await run(root, pythonIn(root), "-m", "pip", "install", "--quiet", ...PYTHON_BUILD_PACKAGES);
  });
  return pythonIn(environment);
}

const pythonIn = (environment: string): string => path.join(environment, "bin/python");

async function cached(name: string, build: (root: string) => Promise<void>): Promise<string> {
  const root = path.join(CACHE_FOLDER, name);
  const stamp = path.join(root, ".complete");
  const lock = await waitForLock(CACHE_FOLDER, name, () => undefined);
  try {
    if (!existsSync(stamp)) {
      rmSync(root, { recursive: true, force: true });
      mkdirSync(root);
      await build(root);
      writeFileSync(stamp, "");
    }
  } finally {
    lock.release();
  }
  return root;
}
