// Installs a Redis server with the package managers that the machine has. Without root, it goes into
// the user's cache directory. No service is started or enabled: taskmesh needs only the program.
import { spawn } from "node:child_process";
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { homedir } from "node:os";
import path from "node:path";
import type { Environment } from "../../platform/config/environment.js";
import { messageOf } from "../../tooling/exit.js";

const PROBE_TIMEOUT_MS = 30_000;
const INSTALL_TIMEOUT_MS = 300_000;
/** Lets apt fail, and the next method take over, if the distribution's Redis is too old. */
const APT_REQUIREMENT = "redis-server (>= 5:6.2)";

// A policy-rc.d that exits with 101 stops packages from starting services (see Debian's invoke-rc.d). The
// script removes its own file afterwards, and leaves an existing one unchanged.
const APT_SCRIPT = `
set -e
export DEBIAN_FRONTEND=noninteractive RUNLEVEL=1
policy=/usr/sbin/policy-rc.d
if [ ! -e "$policy" ]; then
  trap 'rm -f "$policy"' EXIT
  trap 'exit 1' HUP INT TERM
  printf '#!/bin/sh\\nexit 101\\n' > "$policy"
  chmod 755 "$policy"
fi
apt-get -o DPkg::Lock::Timeout=60 update
apt-get -o DPkg::Lock::Timeout=60 satisfy -y --no-install-recommends "${APT_REQUIREMENT}"
if [ -d /run/systemd/system ]; then systemctl disable --now redis-server.service || true; fi
if command -v update-rc.d > /dev/null; then update-rc.d redis-server disable || true; fi
`;

// Runs an unpacked Debian package with the libraries that were unpacked alongside it.
const UNPACKED_LAUNCHER = `#!/bin/sh
root=$(dirname "$(readlink -f "$0")")
for libraries in "$root"/usr/lib/*-linux-* "$root"/lib/*-linux-*; do
  export LD_LIBRARY_PATH="$libraries\${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH}"
done
exec "$root/usr/bin/redis-server" "$@"
`;

type CommandLine = readonly [command: string, ...args: string[]];
/** Runs a command, and throws with the cause if it fails. */
type Run = (...line: CommandLine) => Promise<void>;

interface InstallMethod {
  readonly title: string;
  /** Succeeds if the method is available. */
  readonly probe: CommandLine;
  readonly install: () => Promise<void>;
}

/** The directory that holds `redis-server` after an installation without root. */
export function userRedisDirectory(env: Environment): string {
  const cache = env["XDG_CACHE_HOME"] || path.join(env["HOME"] || homedir(), ".cache");
  return path.resolve(cache, "taskmesh", "redis");
}

/**
 * Tries each available method until one succeeds.
 * @returns one line for each method that failed
 * @throws the abort reason of `signal`
 */
export async function installRedisServer(
  report: (line: string) => void,
  env: Environment,
  signal?: AbortSignal,
): Promise<string[]> {
  const run: Run = async (...line) => {
    signal?.throwIfAborted();
    const result = await runCommand(line, INSTALL_TIMEOUT_MS, env, signal);
    if (!result.ok) throw new Error(result.output.trim().split("\n").at(-1));
  };
  const failures: string[] = [];
  for (const { title, probe, install } of installMethods(run, env)) {
    const { ok } = await runCommand(probe, PROBE_TIMEOUT_MS, env, signal);
    signal?.throwIfAborted();
    if (!ok) continue;
    report(`installing redis-server (${title})`);
    try {
      await install();
      break;
    } catch (error) {
      signal?.throwIfAborted();
      failures.push(`${title} failed: ${messageOf(error)}`);
    }
  }
  return failures;
}

function installMethods(run: Run, env: Environment): InstallMethod[] {
  const asRoot = (...line: CommandLine): CommandLine =>
    process.getuid?.() === 0 ? line : ["sudo", "-n", ...line];
  return [
    {
      title: asRoot("apt-get").join(" "),
      probe: asRoot("apt-get", "--version"),
      install: () => run(...asRoot("sh", "-c", APT_SCRIPT)),
    },
    {
      title: "apt-get download, without root",
      probe: ["apt-get", "--version"],
      install: () => installForUser(run, env, (prefix) => unpackDebianPackages(run, prefix)),
    },
    {
      title: "brew install redis",
      probe: ["brew", "--version"],
      install: () => run("brew", "install", "redis"),
    },
    ...["micromamba", "mamba", "conda"].map((tool): InstallMethod => ({
      title: `${tool}, from conda-forge`,
      probe: [tool, "--version"],
      install: () =>
        installForUser(run, env, (prefix) => createCondaEnvironment(run, tool, prefix)),
    })),
  ];
}

/**
 * Installs into a fresh prefix and publishes the program by an atomic rename once it is known to run,
 * so concurrent or interrupted installations never expose a partial one.
 */
async function installForUser(
  run: Run,
  env: Environment,
  installInto: (prefix: string) => Promise<string>,
): Promise<void> {
  const directory = userRedisDirectory(env);
  mkdirSync(directory, { recursive: true });
  const prefix = mkdtempSync(path.join(directory, "install-"));
  try {
    const program = await installInto(prefix);
    await run(program, "--version");
    const link = path.join(prefix, "link");
    symlinkSync(program, link);
    renameSync(link, path.join(directory, "redis-server"));
  } catch (error) {
    rmSync(prefix, { recursive: true, force: true, maxRetries: 3 });
    throw error;
  }
}

/** apt verifies the packages against the system's keys and adds the libraries that are missing. */
async function unpackDebianPackages(run: Run, prefix: string): Promise<string> {
  const cache = path.join(prefix, "apt");
  // The system's package lists may be stale or absent, and only root can update them.
  const lists = path.join(cache, "lists");
  const archives = path.join(cache, "archives");
  for (const parent of [lists, archives])
    mkdirSync(path.join(parent, "partial"), { recursive: true });
  const settings = [
    `Dir::Cache=${cache}`,
    `Dir::State::Lists=${lists}`,
    "Debug::NoLocking=true",
    "Acquire::Languages=none",
    "APT::Install-Recommends=false",
  ].flatMap((setting) => ["-o", setting]);
  const apt = (...args: string[]): Promise<void> => run("apt-get", ...settings, "-y", ...args);
  // One broken third-party source fails the update. That matters only if Redis is missing afterwards.
  const [update] = await Promise.allSettled([apt("update")]);
  await apt("satisfy", "--simulate", APT_REQUIREMENT).catch((cause: unknown) => {
    if (update.status === "rejected") throw update.reason;
    throw new Error("no reachable apt source has Redis 6.2 or newer", { cause });
  });
  // redis-server only links to a program in redis-tools, which may be installed already.
  await apt("install", "--download-only", "--reinstall", "redis-server", "redis-tools");
  for (const file of readdirSync(archives)) {
    if (file.endsWith(".deb")) await run("dpkg-deb", "-x", path.join(archives, file), prefix);
  }
  rmSync(cache, { recursive: true });
  const launcher = path.join(prefix, "launch");
  writeFileSync(launcher, UNPACKED_LAUNCHER, { mode: 0o755 });
  return launcher;
}

async function createCondaEnvironment(run: Run, tool: string, prefix: string): Promise<string> {
  const environment = path.join(prefix, "conda");
  const channel = ["--override-channels", "-c", "conda-forge"];
  await run(tool, "create", "-y", "-p", environment, ...channel, "redis-server>=6.2");
  return path.join(environment, "bin", "redis-server");
}

/**
 * Runs a program and captures its output. It never rejects. On timeout or abort it sends SIGTERM and resolves
 * without waiting for the exit.
 */
function runCommand(
  [command, ...args]: CommandLine,
  timeoutMs: number,
  env: Environment,
  signal: AbortSignal | undefined,
): Promise<{ readonly ok: boolean; readonly output: string }> {
  return new Promise((resolve) => {
    const child = spawn(command, args, { stdio: ["ignore", "pipe", "pipe"], env, signal });
    const chunks: Buffer[] = [];
    child.stdout.on("data", (chunk: Buffer) => chunks.push(chunk));
    child.stderr.on("data", (chunk: Buffer) => chunks.push(chunk));
    const timer = setTimeout(() => {
      child.kill();
      finish(false, `\ntimed out after ${timeoutMs / 1_000} s`);
    }, timeoutMs);
    const finish = (ok: boolean, suffix = ""): void => {
      clearTimeout(timer);
      resolve({ ok, output: Buffer.concat(chunks).toString("utf8") + suffix });
    };
    child.on("error", (error) => finish(false, error.message));
    child.on("close", (code) => finish(code === 0));
  });
}
