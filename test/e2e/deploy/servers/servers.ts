// Machines in network namespaces that are set up as docs/operations/deployment.md describes: from the installed
// package, with `taskmesh init` and `taskmesh server`.
import { execFile } from "node:child_process";
import { cpSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { promisify } from "node:util";
import { withSettings } from "../../../../src/cli/init/machine-config.js";
import { killQuietly } from "../../../../src/cli/launcher/processes.js";
import { loadConfig } from "../../../../src/platform/config/load.js";
import {
  packageRoot,
  plainEnvironment,
  REGISTRY_CERTIFICATES,
} from "../../../support/built-cli.js";
import { packInto } from "../../../support/packed-package.js";
import { descendantsOf } from "../../../support/process-tree.js";
import { waitFor } from "../../../support/wait-for.js";
import { Network, type Settings } from "../network.js";

const TIMEOUT_MS = 150_000;
/** The machine of the operator and the applications. */
const CLIENT = "client";

/** The applications, as the journal names them. */
export const KINDS = ["native", "BullMQ", "Celery"];

export interface Health {
  readonly status: string;
  readonly leader: { readonly id: string } | null;
  readonly faultTolerance: { readonly survivesMachineLoss: string };
}

/** A line that an application appends to the journal. */
export interface JournalEntry {
  readonly kind: string;
  readonly event: "acknowledged" | "finished" | "failed";
  readonly id: string;
  readonly sentAtMs: number;
  readonly atMs: number;
  readonly error?: string;
}

/** A machine's host name is the ID that `init` gives it. */
export class Servers {
  readonly network = new Network(["n1", "n2", "n3", "n4", CLIENT]);
  readonly #home = this.network.dataDirOf(CLIENT);
  readonly #command = path.join(this.#home, "node_modules/.bin/taskmesh");
  readonly #cluster = path.join(this.#home, "taskmesh-cluster");
  #hosts: readonly string[] = [];

  async installPackage(): Promise<void> {
    const tarball = await packInto(this.#home);
    const { version } = JSON.parse(
      readFileSync(path.join(packageRoot, "node_modules/bullmq/package.json"), "utf8"),
    ) as { version: string };
    writeFileSync(path.join(this.#home, "package.json"), "{}");
    const args = ["install", "--no-audit", "--prefer-offline", tarball, `bullmq@${version}`];
    const env = plainEnvironment(REGISTRY_CERTIFICATES);
    await promisify(execFile)("npm", args, { cwd: this.#home, env });
    for (const file of ["application.mjs", "celery_application.py"]) {
      cpSync(path.join(packageRoot, "test/e2e/deploy/servers", file), path.join(this.#home, file));
    }
  }

  async init(hosts: readonly string[]): Promise<void> {
    this.#hosts = hosts;
    await this.#run(this.#command, "init", ...hosts, "--out", this.#cluster);
  }

  /** Gives the machine an empty disk with a copy of its folder. */
  provision(host: string, settings: Record<string, unknown> = {}): void {
    rmSync(this.folderOf(host), { recursive: true, force: true });
    cpSync(path.join(this.#cluster, host), this.folderOf(host), { recursive: true });
    const file = this.#configOf(host);
    writeFileSync(file, withSettings(readFileSync(file, "utf8"), settings));
  }

  folderOf(host: string): string {
    return path.join(this.network.dataDirOf(host), "taskmesh");
  }

  start(host: string): void {
    this.#start(host, host, [this.#command, "server", "--config", this.#configOf(host)], {});
  }

  pidsOf(name: string): number[] {
    const pid = this.network.pidOf(name);
    return pid === undefined ? [] : [pid, ...descendantsOf(pid).map((child) => child.pid)];
  }

  /** Kills every process of the machines at the same time. */
  async kill(...names: string[]): Promise<void> {
    const pids = names.flatMap((name) => this.pidsOf(name));
    for (const pid of pids) killQuietly(pid, "SIGSTOP");
    for (const pid of pids) killQuietly(pid);
    await Promise.all(names.map((name) => this.network.kill(name)));
  }

  /** Runs a command on a machine, with its configuration. */
  onMachine(host: string, ...args: string[]): Promise<string> {
    return this.#run(
      "ip",
      "netns",
      "exec",
      host,
      this.#command,
      ...args,
      "--config",
      this.#configOf(host),
    );
  }

  /** Runs a command with the admin folder's configuration and token. */
  asAdmin(...args: string[]): Promise<string> {
    const admin = path.join(this.#cluster, "admin");
    const env = [
      `TASKMESH_CONFIG=${admin}/cluster.config.json`,
      `TASKMESH_TOKEN_FILE=${admin}/admin.token`,
    ];
    return this.#run("env", ...env, this.#command, ...args);
  }

  async get<T>(host: string, route: string): Promise<T> {
    const { TASKMESH_TOKEN: token, CERTS: certs } = this.#applicationSettings();
    const options = ["-sS", "--noproxy", "*", "-m", "15", "--cacert", `${certs}/ca.crt`];
    const header = ["-H", `authorization: Bearer ${token}`];
    return JSON.parse(
      await this.#run("curl", ...options, ...header, `https://${host}:5000${route}`),
    ) as T;
  }

  /** The fields of SENTINEL MASTER on a machine. */
  async sentinelState(host: string): Promise<Record<string, string>> {
    const { config } = loadConfig({ file: this.#configOf(host), env: {} });
    const { sentinelPassword, ca = "", certificate = "", key = "" } = config.redis;
    const output = await this.#run(
      ...["env", `REDISCLI_AUTH=${sentinelPassword}`, "redis-cli", "-h", host, "-p", "26380"],
      ...["--tls", "--cacert", ca, "--cert", certificate, "--key", key],
      ...["sentinel", "master", "taskmesh"],
    );
    const pairs = [...output.matchAll(/(.*)\n(.*)\n/g)];
    return Object.fromEntries(pairs.map(([, name = "", value = ""]) => [name, value]));
  }

  async waitUntilTolerant(): Promise<void> {
    const isTolerant = async (): Promise<boolean> => {
      for (const host of this.#hosts) {
        const health = await this.get<Health>(host, "/health");
        if (health.faultTolerance.survivesMachineLoss !== "yes")
          throw new Error(JSON.stringify(health));
      }
      return true;
    };
    await waitFor("the mesh would survive the loss of a machine", isTolerant, TIMEOUT_MS);
  }

  /** Makes the machine of the Redis primary the leader, so that losing it is the worst case. */
  async concentrate(): Promise<string> {
    return waitFor("the leader is on the primary's machine", async () => {
      const { ip: host = "" } = await this.sentinelState(this.#hosts[0] ?? "");
      if ((await this.get<Health>(host, "/health")).leader?.id === host) return host;
      await this.asAdmin("transfer", host);
      return false;
    });
  }

  /** Starts the native, BullMQ and Celery applications. `python` must have Celery and the SDK. */
  startApplications(mode: "workflows" | "plain", python: string): void {
    const commands = {
      node: [process.execPath, "application.mjs", mode],
      celery: [python, "-m", "celery", "-A", "celery_application", "worker", "-c", "2"],
      publisher: [python, "celery_application.py", mode],
    };
    for (const [name, command] of Object.entries(commands))
      this.#start(CLIENT, name, command, this.#applicationSettings());
  }

  /** Runs application.mjs until it exits. */
  runApplication(...args: string[]): Promise<string> {
    const env = Object.entries(this.#applicationSettings()).map((entry) => entry.join("="));
    return this.#run("env", "-C", this.#home, ...env, process.execPath, "application.mjs", ...args);
  }

  journal(): JournalEntry[] {
    return this.#linesOf("journal.jsonl").map((line) => JSON.parse(line) as JournalEntry);
  }

  logOf(name: string): string[] {
    return this.#linesOf(`${name}.log`);
  }

  async remove(): Promise<void> {
    await this.kill(...this.network.processNames);
    await this.network.remove();
  }

  #linesOf(name: string): string[] {
    const file = path.join(this.#home, name);
    return existsSync(file) ? readFileSync(file, "utf8").split("\n").slice(0, -1) : [];
  }

  #applicationSettings(): Settings {
    const folder = path.join(this.#cluster, "application");
    return {
      TASKMESH_NODES: this.#hosts.map((host) => `${host}:50051`).join(),
      TASKMESH_TOKEN: readFileSync(path.join(folder, "application.token"), "utf8").trim(),
      CERTS: path.join(folder, "certs"),
    };
  }

  #start(host: string, name: string, command: readonly string[], settings: Settings): void {
    const logged = ["sh", "-c", 'exec "$@" >>"$0" 2>&1', path.join(this.#home, `${name}.log`)];
    this.network.start(host, [...logged, ...command], settings, name);
  }

  #configOf(host: string): string {
    return path.join(this.folderOf(host), "cluster.config.json");
  }

  async #run(...[program = "", ...args]: string[]): Promise<string> {
    const { ok, output } = await this.network.run(program, args);
    if (!ok) throw new Error(output);
    return output;
  }
}
