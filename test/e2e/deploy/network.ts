// Simulates machines with network namespaces. Each has a name, an address, a link and a packet filter.
// The network is isolated from the host and is removed with the test.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { cliEntry, plainEnvironment } from "../../support/built-cli.js";
import { type ProgramResult, runProgram } from "../../support/run-program.js";

const READY_MESSAGE = "held";

export type Settings = Readonly<Record<string, string>>;

/** Packets that a machine receives. */
export interface Packets {
  readonly to: string;
  /** Default: every other machine. */
  readonly from?: string;
  /** A further condition, in the syntax of nftables. */
  readonly match?: string;
}

export class Network {
  readonly #folder = mkdtempSync(path.join(tmpdir(), "taskmesh-network-"));
  /** Keeps the enclosing network and mount namespaces alive. It exits with this process, which closes its input. */
  readonly #namespaceProcess = spawn(
    "unshare",
    [
      ...["--net", "--mount", "--propagation", "private"],
      ...["sh", "-c", `echo ${READY_MESSAGE} && exec cat`],
    ],
    // Ctrl+C must leave the namespaces to the cleanup.
    { detached: true },
  );
  readonly #addresses: Map<string, string>;
  readonly #processes = new Map<string, ChildProcess>();
  #filterCount = 0;

  /** @param names host names of the machines */
  constructor(names: readonly string[]) {
    this.#addresses = new Map(names.map((name, at) => [name, `10.9.0.${at + 2}`]));
  }

  /** Sets up the network. @returns why this machine cannot create it, or "" on success */
  async prepare(): Promise<string> {
    // Wait until the namespaces exist, or the commands would change the host.
    const firstOutput = await readFirstOutput(this.#namespaceProcess);
    if (firstOutput !== READY_MESSAGE) return firstOutput;
    this.#writeHostsFile();
    const machines = [...this.#addresses].flatMap(([name, address], at) => [
      `ip netns add ${name} && ip -n ${name} link set lo up`,
      `ip link add cable${at} type veth peer name eth0 netns ${name}`,
      `ip link set cable${at} master switch up`,
      `ip -n ${name} address add ${address}/24 dev eth0 && ip -n ${name} link set eth0 up`,
    ]);
    const commands = [
      "mount -t tmpfs tmpfs /run && mkdir /run/netns",
      `mount --bind ${this.#folder}/hosts /etc/hosts`,
      "ip link set lo up && ip link add switch type bridge && ip link set switch up",
      "ip address add 10.9.0.1/24 dev switch",
      ...machines,
    ];
    const { ok, output } = await this.run("sh", ["-ec", commands.join("\n")]);
    return ok ? "" : output.trim();
  }

  /** Returns a machine's data directory, which lasts as long as the network. */
  dataDirOf(name: string): string {
    const folder = path.join(this.#folder, name);
    mkdirSync(folder, { recursive: true });
    return folder;
  }

  /**
   * Starts a program on a machine, in its data directory.
   * @param processName the name to pass to `stop` and `kill`; defaults to the machine's name
   */
  start(name: string, command: readonly string[], settings: Settings, processName = name): void {
    const nsenterArgs = [...this.#nsenterArgs(), `--wd=${this.dataDirOf(name)}`];
    const child = spawn("nsenter", [...nsenterArgs, "ip", "netns", "exec", name, ...command], {
      env: plainEnvironment(settings),
      stdio: "ignore",
      // Linux shares CPU time between sessions, so other tests cannot starve a machine.
      detached: true,
    });
    this.#processes.set(processName, child);
  }

  get processNames(): string[] {
    return [...this.#processes.keys()];
  }

  /** Undefined if the process has exited. */
  pidOf(name: string): number | undefined {
    const child = this.#processes.get(name);
    return child?.exitCode === null && child.signalCode === null ? child.pid : undefined;
  }

  /** Sends SIGTERM, like `docker stop`. @returns the exit code */
  stop(name: string): Promise<number | null> {
    return this.#signalAndWait(name, "SIGTERM");
  }

  async kill(name: string): Promise<void> {
    await this.#signalAndWait(name, "SIGKILL");
  }

  /** Silently drops the machine's traffic. */
  async disconnect(name: string): Promise<void> {
    await this.run("ip", ["link", "set", this.#linkOf(name), "down"]);
  }

  async reconnect(name: string): Promise<void> {
    await this.run("ip", ["link", "set", this.#linkOf(name), "up"]);
  }

  /**
   * Drops packets at their receiver, so that the sender gets no error. Requires `nft`.
   * @returns a function that ends the loss
   */
  async drop(packets: readonly Packets[]): Promise<() => Promise<void>> {
    const table = `inet filter${(this.#filterCount += 1)}`;
    const receivers = [...new Set(packets.map(({ to }) => to))];
    const configure = async (scriptOf: (name: string) => string): Promise<void> => {
      const nft = (name: string) => this.exec("ip", "netns", "exec", name, "nft", scriptOf(name));
      await Promise.all(receivers.map(nft));
    };
    const ruleOf = ({ from, match = "" }: Packets): string =>
      `iifname eth0 ${from === undefined ? "" : `ip saddr ${this.addressOf(from)}`} ${match} drop;`;
    await configure((name) => {
      const rules = packets.filter(({ to }) => to === name).map(ruleOf);
      return `table ${table} { chain input { type filter hook input priority 0; ${rules.join(" ")} }; }`;
    });
    return () => configure(() => `delete table ${table}`);
  }

  get names(): string[] {
    return [...this.#addresses.keys()];
  }

  addressOf(name: string): string {
    const address = this.#addresses.get(name);
    if (address === undefined) throw new Error(`the network has no machine ${name}`);
    return address;
  }

  /** Gives a machine a new address under the same name, like a restarted container. */
  async move(name: string, address: string): Promise<void> {
    await this.run("ip", ["-n", name, "address", "flush", "dev", "eth0"]);
    await this.run("ip", ["-n", name, "address", "add", `${address}/24`, "dev", "eth0"]);
    this.#addresses.set(name, address);
    this.#writeHostsFile();
  }

  /** Runs the CLI against the gateway from inside the network. @returns its parsed JSON output */
  async cli<T>(...args: readonly string[]): Promise<T> {
    const url = ["--url", "http://gateway:5000", "--json"];
    return JSON.parse(await this.exec(process.execPath, cliEntry, ...args, ...url)) as T;
  }

  /** Runs a program to completion in the bridge's namespace, from which it can reach every machine. */
  run(program: string, args: readonly string[]): Promise<ProgramResult> {
    return runProgram("nsenter", [...this.#nsenterArgs(), program, ...args]);
  }

  /** Like `run`, but returns the output and throws if the program fails. */
  async exec(program: string, ...args: string[]): Promise<string> {
    const { ok, output } = await this.run(program, args);
    if (!ok) throw new Error(output);
    return output;
  }

  async remove(): Promise<void> {
    await Promise.all([...this.#processes.keys()].map((name) => this.kill(name)));
    this.#namespaceProcess.kill("SIGKILL");
    rmSync(this.#folder, { recursive: true, force: true, maxRetries: 5 });
  }

  async #signalAndWait(name: string, signal: NodeJS.Signals): Promise<number | null> {
    const child = this.#processes.get(name);
    if (child === undefined) throw new Error(`nothing was started as ${name}`);
    if (child.exitCode === null && child.signalCode === null) {
      child.kill(signal);
      await once(child, "exit");
    }
    return child.exitCode;
  }

  #linkOf(name: string): string {
    return `cable${this.names.indexOf(name)}`;
  }

  #nsenterArgs(): string[] {
    return ["--target", String(this.#namespaceProcess.pid), "--net", "--mount"];
  }

  // Rewrites the file in place, because it is bind-mounted.
  #writeHostsFile(): void {
    const lines = [...this.#addresses].map(([name, address]) => `${address} ${name}\n`);
    writeFileSync(path.join(this.#folder, "hosts"), `127.0.0.1 localhost\n${lines.join("")}`);
  }
}

/** Returns a program's first output, or the reason that it did not run. */
function readFirstOutput(child: ChildProcess): Promise<string> {
  return new Promise((resolve) => {
    const onData = (chunk: Buffer): void => resolve(chunk.toString().trim());
    child.stdout?.once("data", onData);
    child.stderr?.once("data", onData);
    child.once("error", (error) => resolve(error.message));
    child.once("exit", () => resolve("unshare has exited"));
  });
}
