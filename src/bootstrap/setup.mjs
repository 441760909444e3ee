// Prepares a fresh clone to run: installs packages, generates code and builds. A step runs only if its inputs
// have changed, and a lock serializes processes in one clone. It is plain Node, because it runs before packages
// are installed.
import { createHash } from "node:crypto";
import {
  cpSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { dirname, join, relative, sep } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";
import { startProgressLine } from "./progress-line.mjs";
import { waitForLock } from "./process-lock.mjs";
import { runTool } from "./run-tool.mjs";

/** Folder of the package. */
export const packageRoot = fileURLToPath(new URL("../..", import.meta.url));

/** The first with `zlib.crc32c`. */
const MIN_NODE_VERSION = [26, 14];

const STALE_CHUNK_RETENTION_MS = 24 * 60 * 60 * 1_000;

/** Thrown when a step fails. `output` is its tool's output. */
export class SetupError extends Error {
  /** @override */
  name = "SetupError";
  /**
   * @param {string} message
   * @param {string} [output]
   */
  constructor(message, output = "") {
    super(message);
    this.output = output;
  }
}

/**
 * Runs the missing steps, printing one line per step on standard error.
 * @throws {SetupError}
 */
export async function setup() {
  checkNodeVersion();
  // An installed package comes built and has no sources to build from.
  if (!existsSync(join(packageRoot, "src/cli/main.ts"))) {
    if (existsSync(join(packageRoot, "dist/cli/main.js"))) return;
    throw new SetupError(
      'this package was installed without its build; a git install needs the "prepare" script, so reinstall with --ignore-scripts=false or install a tarball made by "npm pack"',
    );
  }
  if (!steps.some((step) => step.isMissing())) return;
  const lock = await waitForLock(join(packageRoot, "dist"), ".setup", (pid) =>
    console.error(
      `taskmesh: another process (pid ${pid}) is setting this clone up; waiting for it`,
    ),
  );
  try {
    // Check each step again: the previous lock holder may have done it, and each step affects the next.
    for (const step of steps) if (step.isMissing()) await step.run();
  } finally {
    lock.release();
  }
}

/** Prints a setup failure in one line, followed by the tool's output. @param {unknown} error */
export function printSetupError(error) {
  if (!(error instanceof SetupError)) throw error;
  console.error(`taskmesh: ${error.message}`);
  if (error.output !== "") console.error(error.output);
}

/** @type {readonly { isMissing: () => boolean, run: () => Promise<void> }[]} */
const steps = [
  { isMissing: arePackagesMissing, run: installPackages },
  stampedStep("src/gen/.stamp", generatedHash, generateCode),
  stampedStep("dist/.stamp", buildHash, build),
  stampedStep("dist/dashboard/.stamp", dashboardHash, buildDashboard),
];

/**
 * A step that is missing until the file `stamp` holds the hash of its inputs.
 * @param {string} stamp @param {() => string} inputHash @param {() => Promise<void>} work
 */
function stampedStep(stamp, inputHash, work) {
  const file = join(packageRoot, stamp);
  return {
    isMissing: () => !existsSync(file) || readFileSync(file, "utf8") !== inputHash(),
    run: async () => {
      const hash = inputHash();
      await work();
      writeFileSync(file, hash);
    },
  };
}

function checkNodeVersion() {
  // These report the version of Node.js that they imitate.
  if ("bun" in process.versions || "deno" in process.versions) return;
  const [major = 0, minor = 0] = process.versions.node.split(".").map(Number);
  const [minMajor = 0, minMinor = 0] = MIN_NODE_VERSION;
  if (major > minMajor || (major === minMajor && minor >= minMinor)) return;
  throw new SetupError(
    `Node.js ${MIN_NODE_VERSION.join(".")} or newer is required, but this is ${process.versions.node} (see https://nodejs.org)`,
  );
}

// npm writes node_modules/.package-lock.json when an install finishes. Comparing it with package-lock.json
// detects a missing, outdated or partial install.
function arePackagesMissing() {
  const installed = readJson("node_modules/.package-lock.json")?.packages;
  const wanted = readJson("package-lock.json")?.packages;
  if (wanted === undefined) throw new SetupError("package-lock.json is missing or malformed");
  if (installed === undefined) return true;
  return Object.keys(wanted).some((path) => {
    if (path === "") return false;
    const found = installed[path];
    if (found === undefined) return wanted[path].optional !== true;
    return found.version !== wanted[path].version || found.integrity !== wanted[path].integrity;
  });
}

async function installPackages() {
  const npm = process.env["npm_execpath"];
  const viaNode = npm !== undefined && /npm-cli\.c?js$/.test(npm);
  // NODE_ENV=production would leave out the compiler.
  const args = ["ci", "--no-audit", "--no-fund", "--include=dev"];
  // No dependency needs its install script, and "prepare" must not re-enter this setup.
  args.push("--ignore-scripts");
  // An outer npm exports its own flags to scripts as environment variables.
  args.push("--global=false", "--location=project", "--dry-run=false", `--prefix=${packageRoot}`);
  await step(
    "installing packages (npm ci)",
    viaNode ? process.execPath : "npm",
    viaNode ? [npm, ...args] : args,
  );
}

function generateCode() {
  return tool("generating code from proto/ (buf generate)", "@bufbuild/buf/bin/buf", "generate");
}

async function build() {
  const startedMs = Date.now();
  const tsc = "@typescript/native/bin/tsc";
  await Promise.all([
    tool("generating type declarations (tsc)", tsc, "-p", "tsconfig.build.json"),
    tool("building (rolldown)", "rolldown/bin/cli.mjs", "-c", "rolldown.config.ts"),
    tool("building the SDK (rolldown)", "rolldown/bin/cli.mjs", "-c", "rolldown.sdk.config.ts"),
  ]);
  copyAssets();
  removeOrphans(startedMs);
  keepOldChunksUnpacked(startedMs);
}

function buildDashboard() {
  return tool("building the dashboard (vite build)", "vite/bin/vite.js", "build");
}

/** @param {string} title @param {string} script below node_modules @param {string[]} args */
function tool(title, script, ...args) {
  return step(title, process.execPath, [join(packageRoot, "node_modules", script), ...args]);
}

/**
 * @param {string} title
 * @param {string} command
 * @param {readonly string[]} args
 */
async function step(title, command, args) {
  const stopProgressLine = startProgressLine(`taskmesh: ${title}`);
  const result = await runTool(command, args, { cwd: packageRoot });
  stopProgressLine();
  if (!result.ok) throw new SetupError(`${title} failed: ${result.exit}`, result.output);
}

// Copies the files that the compiler does not emit, such as Lua scripts.
function copyAssets() {
  for (const file of sourceFiles()) {
    if (/\.(ts|mjs)$/.test(file)) continue;
    const from = join(packageRoot, "src", file);
    const to = join(packageRoot, "dist", file);
    if (existsSync(to) && readFileSync(to).equals(readFileSync(from))) continue;
    mkdirSync(dirname(to), { recursive: true });
    cpSync(from, to);
  }
}

// Removes build output whose source was deleted, because it could still be imported.
/** @param {number} startedMs when the build began */
function removeOrphans(startedMs) {
  const dist = join(packageRoot, "dist");
  for (const file of listFiles(dist)) {
    // Vite empties its own folder.
    if (isDashboardFile(file)) continue;
    const [, stem, extension] = /^(.*?)\.([cm]?js|d\.m?ts)(\.map)?$/.exec(file) ?? [];
    if (stem === undefined) continue;
    const isOrphan =
      extension === "d.ts"
        ? !existsSync(join(packageRoot, "src", `${stem}.ts`))
        : statSync(join(dist, file)).mtimeMs < startedMs - retentionMsOf(file);
    if (isOrphan) rmSync(join(dist, file));
  }
}

// Old chunks are kept, because a running mesh may load them lazily. Their names include their build's hash.
/** @param {string} file below dist */
function retentionMsOf(file) {
  return file.startsWith(`chunks${sep}`) ? STALE_CHUNK_RETENTION_MS : 0;
}

/** @param {number} startedMs when the build began */
function keepOldChunksUnpacked(startedMs) {
  const chunks = join(packageRoot, "dist/chunks");
  const old = listFiles(chunks).filter((file) => statSync(join(chunks, file)).mtimeMs < startedMs);
  writeFileSync(join(chunks, ".npmignore"), old.join("\n"));
}

/** A hash of the inputs of the generated code. */
export function generatedHash() {
  const protos = listFiles(join(packageRoot, "proto")).map((file) => join("proto", file));
  const tools = ["ts-proto", "@bufbuild/buf"].map((name) => `node_modules/${name}/package.json`);
  return hashOf(["buf.gen.yaml", "buf.yaml", ...protos, ...tools]);
}

function buildHash() {
  const sources = [...sourceFiles()].map((file) => join("src", file));
  return hashOf([
    "tsconfig.json",
    "tsconfig.build.json",
    "rolldown.config.ts",
    "rolldown.sdk.config.ts",
    "package.json",
    "package-lock.json",
    ...sources,
  ]);
}

function dashboardHash() {
  const filesIn = (/** @type {string} */ folder) =>
    listFiles(join(packageRoot, folder)).map((file) => join(folder, file));
  const sources = ["src/dashboard", "src/contract", "docs/concepts"].flatMap(filesIn);
  return hashOf(["vite.config.ts", "package-lock.json", ...sources]);
}

// The files in src that run in Node.js. Excludes the generated code's stamp, which is not a source.
function sourceFiles() {
  return listFiles(join(packageRoot, "src")).filter(
    (file) => !file.endsWith(".stamp") && !isDashboardFile(file),
  );
}

/** @param {string} file below src or dist */
function isDashboardFile(file) {
  return file.startsWith(`dashboard${sep}`);
}

/** @param {string} folder @returns {string[]} paths below `folder`, sorted */
function listFiles(folder) {
  return readdirSync(folder, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => relative(folder, join(entry.parentPath, entry.name)))
    .sort();
}

/** @param {readonly string[]} files relative to the package */
function hashOf(files) {
  const hash = createHash("sha256");
  for (const file of files) {
    const path = join(packageRoot, file);
    hash.update(`${file}\0`).update(existsSync(path) ? readFileSync(path) : "missing");
  }
  return hash.digest("hex");
}

/** @param {string} file relative to the package */
function readJson(file) {
  try {
    return JSON.parse(readFileSync(join(packageRoot, file), "utf8"));
  } catch {
    return undefined;
  }
}

if (process.argv[1] !== undefined && import.meta.url === pathToFileURL(process.argv[1]).href) {
  try {
    await setup();
  } catch (error) {
    printSetupError(error);
    process.exitCode = 1;
  }
}
