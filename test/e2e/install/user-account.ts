// A new user's account: no root, an empty home, no Redis on PATH, and a proxy that never responds.
import { type ChildProcess, execFileSync, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import {
  chownSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { type ProcessResult, waitForExit, REGISTRY_CERTIFICATES } from "../../support/built-cli.js";
import { freePort } from "../../support/redis-server.js";

const NOBODY_ID = 65_534;
const IDENTITY = process.getuid?.() === 0 ? { uid: NOBODY_ID, gid: NOBODY_ID } : undefined;
/** Redis, and the tools that would install it outside the account. */
const HIDDEN_PROGRAMS = /^(redis-|valkey-|taskmesh|sudo$|brew$)/;

export interface UserProcess {
  readonly child: ChildProcess;
  readonly ended: Promise<ProcessResult>;
  /** Resolves once standard output contains `text`; rejects if the process exits first. */
  waitForOutput(text: string): Promise<void>;
}

export class UserAccount {
  readonly home = realpathSync(mkdtempSync(path.join(tmpdir(), "taskmesh-user-")));
  readonly env: NodeJS.ProcessEnv = { HOME: this.home };
  /** The first line of each request that reached the proxy. */
  readonly proxiedRequests: string[] = [];
  readonly #processes: UserProcess[] = [];
  readonly #proxy = createServer((socket) => {
    socket.on("error", () => undefined);
    socket.once("data", (data) => this.proxiedRequests.push(data.toString().split("\r")[0] ?? ""));
  });

  static async create(): Promise<UserAccount> {
    const account = new UserAccount();
    await account.#setUp();
    return account;
  }

  async #setUp(): Promise<void> {
    this.createDirectory(".");
    await once(this.#proxy.listen(await freePort(), "127.0.0.1"), "listening");
    const { port } = this.#proxy.address() as AddressInfo;
    const registry = execFileSync("npm", ["config", "get", "registry"], {
      encoding: "utf8",
    }).trim();
    // Only the package managers are exempt from the proxy.
    const aptConfig = path.join(this.home, "apt.conf");
    writeFileSync(aptConfig, 'Acquire::https::Proxy "DIRECT";\n');
    Object.assign(this.env, {
      PATH: this.#linkPrograms(),
      https_proxy: `http://127.0.0.1:${port}`,
      no_proxy: `localhost,${new URL(registry).hostname}`,
      APT_CONFIG: aptConfig,
      ...REGISTRY_CERTIFICATES,
      npm_config_registry: registry,
      npm_config_audit: "false",
      npm_config_prefer_offline: "true",
      npm_config_update_notifier: "false",
    });
  }

  #linkPrograms(): string {
    const bin = this.createDirectory("bin");
    const linked = new Set<string>();
    const directories = (process.env["PATH"] ?? "").split(path.delimiter);
    for (const directory of directories.filter(
      (one) => existsSync(one) && !one.includes("node_modules"),
    )) {
      for (const name of readdirSync(directory)) {
        if (HIDDEN_PROGRAMS.test(name) || linked.has(name)) continue;
        symlinkSync(path.resolve(directory, name), path.join(bin, name));
        linked.add(name);
      }
    }
    return bin;
  }

  /** Creates a directory that the user owns in the home directory. */
  createDirectory(name: string): string {
    const directory = path.join(this.home, name);
    mkdirSync(directory, { recursive: true });
    if (IDENTITY !== undefined) chownSync(directory, IDENTITY.uid, IDENTITY.gid);
    return directory;
  }

  has(program: string): boolean {
    return (
      spawnSync(program, ["--version"], { ...IDENTITY, cwd: this.home, env: this.env }).status === 0
    );
  }

  /** Starts a shell command line in its own process group, as a terminal does. */
  start(cwd: string, line: string, env: NodeJS.ProcessEnv = {}): UserProcess {
    const child = spawn("sh", ["-c", line], {
      ...IDENTITY,
      cwd,
      env: { ...this.env, ...env },
      stdio: ["ignore", "pipe", "pipe"],
      detached: true,
    });
    const result = waitForExit(child);
    let stdout = "";
    child.stdout.on("data", (chunk: Buffer) => (stdout += chunk.toString()));
    const waitForOutput = async (text: string): Promise<void> => {
      while (!stdout.includes(text)) {
        const event = await Promise.race([once(child.stdout, "data"), result]);
        if ("code" in event) throw new Error(`${line} exited:\n${stdout}${event.stderr}`);
      }
    };
    const started = { child, ended: result, waitForOutput };
    this.#processes.push(started);
    return started;
  }

  /** Runs a shell command line, which must succeed, and returns its standard output. */
  async run(cwd: string, line: string, env: NodeJS.ProcessEnv = {}): Promise<string> {
    const { code, stdout, stderr } = await this.start(cwd, line, env).ended;
    if (code !== 0) throw new Error(`${line} failed:\n${stdout}${stderr}`);
    return stdout;
  }

  async remove(): Promise<void> {
    await Promise.all(this.#processes.map(pressCtrlC));
    this.#proxy.close();
    rmSync(this.home, { recursive: true, force: true });
  }
}

/** Sends SIGINT to the process group, and waits for the exit. */
export function pressCtrlC({ child, ended: result }: UserProcess): Promise<ProcessResult> {
  const isRunning = child.exitCode === null && child.signalCode === null;
  if (isRunning && child.pid !== undefined) process.kill(-child.pid, "SIGINT");
  return result;
}
