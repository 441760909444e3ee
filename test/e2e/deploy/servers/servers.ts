// Machines in network namespaces that are set up as docs/operations/deployment.md describes: from the installed
// package, with `taskmesh init` and `taskmesh server`.
import { cpSync, existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { withSettings } from "../../../../src/cli/init/machine-config.js";
import { killQuietly } from "../../../../src/tooling/processes.js";
import type { MachinePart } from "../../../../src/contract/fitness.js";
import { loadConfig } from "../../../../src/platform/config/load.js";
import { packageRoot } from "../../../support/built-cli.js";
import { descendantsOf } from "../../../support/process-tree.js";
import { waitFor } from "../../../support/wait-for.js";
import { Network, type Settings } from "../network.js";
import { Disks } from "./disks.js";
import { Installation } from "./installation.js";
import { Journal } from "./journal.js";
import { NAME_SERVER, NameService } from "./name-service.js";

const TIMEOUT_MS = 150_000;
const CALL_TIMEOUT_S = 15;
/** The machine of the operator and the applications. */
const CLIENT = "client";

const SLOW_TURNS = JSON.stringify(path.join(packageRoot, "test/e2e/deploy/servers/slow-turns.cjs"));

export const PORTS = { node: 50_051, gateway: 5_000, redis: 6_380, sentinel: 26_380 } as const;

/** Matches the command lines of the children of `server`. */
const COMMAND_LINES = {
  node: /child\.js node /,
  gateway: /child\.js gateway /,
  redis: new RegExp(`^\\S*-server \\S*:${PORTS.redis}\\b`),
  sentinel: new RegExp(`^\\S*-server \\S*:${PORTS.sentinel}\\b`),
};

export type ServerProcess = keyof typeof COMMAND_LINES | "supervisor";

export interface Finding {
  readonly node: string | null;
  readonly part: MachinePart;
  readonly peer: string | null;
  readonly message: string;
}

export interface Health {
  readonly status: string;
  readonly leader: { readonly id: string; readonly term: number } | null;
  readonly faultTolerance: { readonly survivesMachineLoss: string };
  /** Earlier releases have none. */
  readonly findings?: readonly Finding[];
}

export interface Load {
  /** With workflows, every task is delayed and fails once. */
  readonly mode: "workflows" | "plain";
  /** Each application's pause between two calls. */
  readonly intervalMs: number;
}

/** A machine's host name is the ID that `init` gives it. */
export class Servers {
  readonly network = new Network(["n1", "n2", "n3", "n4", CLIENT, NAME_SERVER]);
  readonly disks = new Disks(this.network, (host) => path.join(this.folderOf(host), "data"));
  readonly names = new NameService(this.network);
  readonly #home = this.network.dataDirOf(CLIENT);
  readonly journal = new Journal(path.join(this.#home, "journal.jsonl"));
  /** What the operator, the applications and, by default, the machines run. */
  readonly installation = new Installation(path.join(this.#home, "package"));
  readonly #command = this.installation.command;
  readonly #cluster = path.join(this.#home, "taskmesh-cluster");
  readonly #applicationFolder = path.join(this.#home, "application");
  #hosts: readonly string[] = [];
  /** If set, applications get only this, and find the mesh through the name server. */
  connectionString: string | undefined;

  get hosts(): readonly string[] {
    return this.#hosts;
  }

  /** Sets up the network. @returns why this host cannot run the machines, or "" on success */
  async prepare(): Promise<string> {
    const problem = await this.network.prepare();
    if (problem !== "") return `requires root on Linux with network namespaces: ${problem}`;
    const { ok } = await this.network.run("sh", ["-c", "nft list tables && cc --version"]);
    return ok ? "" : "requires nftables and a C compiler";
  }

  /** Starts three new machines whose disks can fail, and waits until they tolerate a loss. */
  async bootstrap(command = this.#command, settings: Record<string, unknown> = {}): Promise<void> {
    await this.init(["n1", "n2", "n3"], command);
    for (const host of this.#hosts) {
      this.provision(host, settings);
      await this.disks.attach(host);
      this.start(host, command);
    }
    await this.waitUntilTolerant();
  }

  async init(hosts: readonly string[], command = this.#command): Promise<void> {
    this.#hosts = hosts;
    await this.network.exec(command, "init", ...hosts, "--out", this.#cluster);
    this.updateApplications();
  }

  /** Gives the applications the latest certificates and token. */
  updateApplications(): void {
    cpSync(path.join(this.#cluster, "application"), this.#applicationFolder, { recursive: true });
  }

  /** Loses the admin folder, and creates another from the folders of the running machines among `hosts`. */
  async replaceAdminFolder(hosts: readonly string[]): Promise<void> {
    for (const name of ["admin", ...this.#hosts])
      rmSync(path.join(this.#cluster, name), { recursive: true });
    const filter = (file: string): boolean => path.basename(file) !== "data";
    for (const host of this.#hosts.filter((one) => hosts.includes(one)))
      cpSync(this.folderOf(host), path.join(this.#cluster, host), { recursive: true, filter });
    this.#hosts = hosts;
    await this.distribute("--new-admin");
  }

  /** Runs `init` again, and copies the folders to the running machines. */
  async distribute(option: "--new-admin" | "--refresh" = "--refresh"): Promise<void> {
    await this.network.exec(this.#command, "init", ...this.#hosts, "--out", this.#cluster, option);
    for (const host of this.#hosts.filter((one) => this.network.pidOf(one) !== undefined))
      cpSync(path.join(this.#cluster, host), this.folderOf(host), { recursive: true });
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

  start(host: string, command = this.#command): void {
    const server = [command, "server", "--config", this.#configOf(host)];
    this.#start(host, host, this.names.asClient(server), {
      ...this.disks.settingsOf(host),
      NODE_OPTIONS: `--require ${SLOW_TURNS}`,
      SLOW_TURNS_FILE: this.#slowTurnsFileOf(host),
    });
  }

  /** Makes each turn of the node's event loop take 150 to 750 ms. */
  slowDownNode(host: string): void {
    writeFileSync(this.#slowTurnsFileOf(host), "");
  }

  restoreNodeSpeed(host: string): void {
    rmSync(this.#slowTurnsFileOf(host));
  }

  /** The length of the node's accept queue. */
  async unacceptedConnectionsOf(host: string): Promise<number> {
    const row = await this.network.exec("ss", "-N", host, "-Hltn", `sport = ${PORTS.node}`);
    return Number(row.split(/\s+/)[1]);
  }

  /** Starts every machine whose `server` is not running, as systemd would. */
  startExited(): void {
    for (const host of this.#hosts) if (this.network.pidOf(host) === undefined) this.start(host);
  }

  /** @throws Error if the process is not running */
  pidOf(host: string, name: ServerProcess): number {
    const supervisor = this.network.pidOf(host);
    const pid =
      name === "supervisor" || supervisor === undefined
        ? supervisor
        : descendantsOf(supervisor).find(({ command }) => COMMAND_LINES[name].test(command))?.pid;
    if (pid === undefined) throw new Error(`the ${name} of ${host} is not running`);
    return pid;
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
    return this.network.exec(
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

  get adminFolder(): string {
    return path.join(this.#cluster, "admin");
  }

  /** Runs a command with the admin folder's configuration and token. */
  asAdmin(...args: string[]): Promise<string> {
    const admin = this.adminFolder;
    const env = [
      `TASKMESH_CONFIG=${admin}/cluster.config.json`,
      `TASKMESH_TOKEN_FILE=${admin}/admin.token`,
    ];
    return this.network.exec("env", ...env, this.#command, ...args);
  }

  async get<T>(host: string, route: string): Promise<T> {
    const { TASKMESH_TOKEN: token, CERTS: certs } = this.#applicationSettings();
    const options = [
      "-sS",
      "--noproxy",
      "*",
      "-m",
      String(CALL_TIMEOUT_S),
      "--cacert",
      `${certs}/ca.crt`,
    ];
    const header = ["-H", `authorization: Bearer ${token}`];
    return JSON.parse(
      await this.network.exec(
        "curl",
        ...options,
        ...header,
        `https://${host}:${PORTS.gateway}${route}`,
      ),
    ) as T;
  }

  /** The fields of SENTINEL MASTER on a machine. */
  async sentinelState(host: string): Promise<Record<string, string>> {
    const output = await this.#callRedis(host, "sentinel", "sentinel", "master", "taskmesh");
    const pairs = [...output.matchAll(/(.*)\n(.*)\n/g)];
    return Object.fromEntries(pairs.map(([, name = "", value = ""]) => [name, value]));
  }

  /** The machine of the Redis primary, according to the first machine's Sentinel. */
  async primary(): Promise<string> {
    const { ip } = await this.sentinelState(this.#hosts[0] ?? "");
    const host = this.#hosts.find((one) => one === ip || this.network.addressOf(one) === ip);
    if (host === undefined) throw new Error(`the Redis primary ${ip} is not on a machine`);
    return host;
  }

  /** How many full copies the machine's Redis has sent since it started. */
  async fullSyncsOf(host: string): Promise<number> {
    const stats = await this.#callRedis(host, "redis", "info", "stats");
    return Number(/^sync_full:(\d+)/m.exec(stats)?.[1]);
  }

  /** The step between two machines of an upgrade. */
  async waitUntilReady(): Promise<void> {
    await this.asAdmin("status", "--wait-ready", "--timeout", `${TIMEOUT_MS / 1_000}s`);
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

  /** Transfers the leadership to the machine that `choose` returns. */
  placeLeader(choose: (primary: string) => string): Promise<{ leader: string; primary: string }> {
    return waitFor("the leader is on the chosen machine", async () => {
      const primary = await this.primary();
      const leader = choose(primary);
      if ((await this.get<Health>(leader, "/health")).leader?.id === leader)
        return { leader, primary };
      await this.asAdmin("transfer", leader);
      return false;
    });
  }

  /** Makes the machine of the Redis primary the leader, so that losing it is the worst case. */
  async concentrate(): Promise<string> {
    return (await this.placeLeader((primary) => primary)).leader;
  }

  /** Starts the native, BullMQ and Celery applications. `python` must have Celery and the SDK. */
  startApplications({ mode, intervalMs }: Load, ...python: string[]): void {
    const { folder } = this.installation;
    const args = [mode, String(intervalMs)];
    const worker = ["--workdir", folder, "-A", "celery_application", "worker", "-c", "2"];
    const commands = {
      node: [process.execPath, path.join(folder, "application.mjs"), ...args],
      celery: [...python, "-m", "celery", ...worker],
      publisher: [...python, path.join(folder, "celery_application.py"), ...args],
    };
    const { connectionString } = this;
    for (const [name, command] of Object.entries(commands)) {
      if (connectionString === undefined)
        this.#start(CLIENT, name, command, this.#applicationSettings());
      else {
        const settings = {
          TASKMESH_CONNECTION_STRING: connectionString,
          JOURNAL: this.journal.file,
        };
        this.#start(CLIENT, name, this.names.asClient(command), settings);
      }
    }
  }

  async killApplications(): Promise<void> {
    await this.kill("node", "celery", "publisher");
  }

  /** Runs a command on the applications' machine. */
  asApplication(connectionString: string, ...args: string[]): Promise<string> {
    const command = [this.#command, ...args, "--connection-string", connectionString];
    return this.network.exec("ip", "netns", "exec", CLIENT, ...this.names.asClient(command));
  }

  /** Runs a program of the installation as an application, until it exits. */
  runApplication(file: string, ...args: string[]): Promise<string> {
    const env = Object.entries(this.#applicationSettings()).map((entry) => entry.join("="));
    const application = path.join(this.installation.folder, file);
    return this.network.exec("env", ...env, process.execPath, application, ...args);
  }

  logFileOf(name: string): string {
    return path.join(this.#home, `${name}.log`);
  }

  logOf(name: string): string[] {
    const file = this.logFileOf(name);
    return existsSync(file) ? readFileSync(file, "utf8").split("\n").slice(0, -1) : [];
  }

  /** Copies the journal and the output of `server` and of the applications. */
  async saveLogs(folder: string): Promise<void> {
    const script = 'mkdir -p "$1" && cp "$0"/*.log "$0"/*.jsonl "$1"';
    await this.network.run("sh", ["-c", script, this.#home, folder]);
  }

  /** Copies the logs of Redis and Sentinel, which their restarts replace. */
  async saveRedisLogs(folder: string): Promise<void> {
    const script = 'mkdir -p "$1" && cp "$0"/data/redis/*.log* "$0"/data/sentinel/*.log* "$1"';
    for (const host of this.#hosts)
      await this.network.run("sh", ["-c", script, this.folderOf(host), path.join(folder, host)]);
  }

  async remove(): Promise<void> {
    await this.kill(...this.network.processNames);
    await this.network.remove();
  }

  #callRedis(host: string, server: "redis" | "sentinel", ...command: string[]): Promise<string> {
    const { config } = loadConfig({ file: this.#configOf(host), env: {} });
    const { password, sentinelPassword, ca = "", certificate = "", key = "" } = config.redis;
    return this.network.exec(
      "env",
      `REDISCLI_AUTH=${server === "redis" ? password : sentinelPassword}`,
      ...["timeout", String(CALL_TIMEOUT_S), "redis-cli", "-h", host, "-p", String(PORTS[server])],
      ...["--tls", "--cacert", ca, "--cert", certificate, "--key", key],
      ...command,
    );
  }

  #applicationSettings(): Settings {
    const folder = this.#applicationFolder;
    return {
      TASKMESH_NODES: this.#hosts.map((host) => `${host}:${PORTS.node}`).join(),
      TASKMESH_TOKEN: readFileSync(path.join(folder, "application.token"), "utf8").trim(),
      CERTS: path.join(folder, "certs"),
      JOURNAL: this.journal.file,
    };
  }

  #start(host: string, name: string, command: readonly string[], settings: Settings): void {
    const logged = ["sh", "-c", 'exec "$@" >>"$0" 2>&1', this.logFileOf(name)];
    this.network.start(host, [...logged, ...command], settings, name);
  }

  #slowTurnsFileOf(host: string): string {
    return path.join(this.network.dataDirOf(host), "slow-turns");
  }

  #configOf(host: string): string {
    return path.join(this.folderOf(host), "cluster.config.json");
  }
}
