// Three RabbitMQ nodes on loopback, with TLS for clients and between nodes.
import { execFile } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import path from "node:path";
import { pathToFileURL } from "node:url";
import { promisify } from "node:util";
import type { CertificateFiles } from "../../src/security/tls/certificate-files.js";
import { freePorts } from "../../test/support/free-ports.js";
import { waitFor } from "../../test/support/wait-for.js";
import { MissingToolError } from "../headline/environments.js";
import { Program } from "../measuring/program.js";
import type { Broker } from "./deployment.js";
import type { Cluster, Leader } from "./freeze.js";
import {
  brokerOf,
  distributionConfig,
  NET_TICK_SECONDS,
  nodeConfig,
  type Timeouts,
} from "./rabbitmq-config.js";

/** Debian's wrappers on the PATH switch to the system's user and data directory. */
const SCRIPTS = process.env["BENCH_RABBITMQ_BIN"] ?? "/usr/lib/rabbitmq/bin";
const NODES = ["r1@localhost", "r2@localhost", "r3@localhost"] as const;
/** Only a guard against hangs. */
const COMMAND_TIMEOUT_MS = 120_000;

interface QueueInfo {
  readonly name: string;
  readonly type: string;
  readonly leader: string;
  readonly online: readonly string[];
}

/** @throws MissingToolError */
export function requireRabbitMq(): void {
  if (existsSync(path.join(SCRIPTS, "rabbitmq-server"))) return;
  throw new MissingToolError(
    `--production requires RabbitMQ, which is not in ${SCRIPTS}. Run "apt-get install rabbitmq-server", or set BENCH_RABBITMQ_BIN to the directory of its scripts.`,
  );
}

export class RabbitMq implements Cluster {
  readonly #folder: string;
  readonly #tls: CertificateFiles;
  readonly #programs: Program[] = [];
  readonly #clientPorts: number[] = [];
  #env: NodeJS.ProcessEnv = {};

  constructor(folder: string, tls: CertificateFiles) {
    this.#folder = folder;
    this.#tls = tls;
  }

  async start(): Promise<void> {
    mkdirSync(this.#folder);
    const [epmdPort] = await freePorts(1);
    this.#env = {
      // Erlang keeps its cookie there.
      HOME: this.#folder,
      ERL_EPMD_ADDRESS: "127.0.0.1",
      ERL_EPMD_PORT: String(epmdPort),
      // Unlike RabbitMQ's own variables, this also reaches rabbitmqctl and the nodes' helper processes.
      ERL_FLAGS: [
        "-proto_dist inet_tls",
        `-ssl_dist_optfile "${this.#write("distribution.config", distributionConfig(this.#tls))}"`,
        "-kernel inet_dist_use_interface {127,0,0,1}",
        `-kernel net_ticktime ${NET_TICK_SECONDS}`,
        // An epmd that Erlang starts is a daemon, which would outlive the benchmark.
        "-start_epmd false",
      ].join(" "),
      // rabbitmqctl takes its own host name from this, and the nodes connect back to it.
      RABBITMQ_NODENAME: NODES[0],
      RABBITMQ_CONF_ENV_FILE: this.#write("rabbitmq-env.conf", ""),
      RABBITMQ_ADVANCED_CONFIG_FILE: this.#write("advanced.config", "[]."),
      RABBITMQ_ENABLED_PLUGINS_FILE: this.#write("enabled_plugins", "[]."),
      RABBITMQ_MNESIA_BASE: this.#folder,
      RABBITMQ_LOG_BASE: this.#folder,
      // The nodes share their cores, so pinned schedulers would compete for the first one.
      RABBITMQ_SCHEDULER_BIND_TYPE: "u",
    };
    await this.#run("epmd", "epmd");
    for (const node of NODES) await this.#startNode(node);
  }

  broker(timeouts: Timeouts): Broker {
    return brokerOf(this.#clientPorts, this.#tls.ca, timeouts);
  }

  async version(): Promise<string> {
    return (await this.#control(NODES[0], "version")).trim();
  }

  /** @throws Error unless every task queue is a quorum queue with three online members */
  async verifyQueues(): Promise<readonly QueueInfo[]> {
    const columns = ["name", "type", "leader", "online"];
    const json = await this.#control(NODES[0], "list_queues", "--formatter=json", ...columns);
    const queues = (JSON.parse(json) as QueueInfo[]).filter(({ name }) => /^bench-\d+$/.test(name));
    if (queues.length === 0) throw new Error("RabbitMQ has no task queues");
    for (const queue of queues) {
      if (queue.type !== "quorum" || queue.online.length !== NODES.length)
        throw new Error(`not a quorum queue with three online members: ${JSON.stringify(queue)}`);
    }
    return queues;
  }

  async leader(queue: string): Promise<Leader> {
    const leader = (await this.verifyQueues()).find(({ name }) => name === queue)?.leader;
    const program = this.#programs.find(({ name }) => name === leader);
    if (program === undefined) throw new Error(`the queue ${queue} has no leader`);
    return { name: program.name, pids: program.parts().flatMap((part) => part.processes.flat()) };
  }

  async recover({ name }: Leader): Promise<void> {
    // A suspended node never sees itself in a minority, so it can stay partitioned until it restarts.
    await this.#control(name, "eval", "rabbit:stop(), rabbit:start().");
    await waitFor("every queue has three members again", async () => {
      // It can also be left stopped. This does nothing if it is running.
      await this.#control(name, "start_app");
      return this.verifyQueues();
    });
  }

  async stop(): Promise<void> {
    await Promise.all(this.#programs.map((program) => program.stop()));
  }

  async #startNode(node: string): Promise<void> {
    const [port = 0, distributionPort] = await freePorts(2);
    this.#clientPorts.push(port);
    await this.#run(node, path.join(SCRIPTS, "rabbitmq-server"), {
      RABBITMQ_NODENAME: node,
      RABBITMQ_DIST_PORT: String(distributionPort),
      RABBITMQ_CONFIG_FILE: this.#write(`${node}.conf`, nodeConfig(port, NODES[0], this.#tls)),
    });
    await waitFor(`${node} listens`, async () => {
      const socket = connect(port, "127.0.0.1");
      await once(socket, "connect");
      return socket.destroy();
    });
  }

  #run(name: string, command: string, env: NodeJS.ProcessEnv = {}): Promise<void> {
    const folder = pathToFileURL(this.#folder);
    const program = new Program(name, { folder, env: { ...this.#env, ...env } });
    this.#programs.push(program);
    return program.run(command);
  }

  async #control(node: string, ...args: readonly string[]): Promise<string> {
    const { stdout } = await promisify(execFile)(
      path.join(SCRIPTS, "rabbitmqctl"),
      ["--quiet", "--node", node, ...args],
      { cwd: this.#folder, env: { ...process.env, ...this.#env }, timeout: COMMAND_TIMEOUT_MS },
    );
    return stdout;
  }

  #write(name: string, text: string): string {
    const file = path.join(this.#folder, name);
    writeFileSync(file, text);
    return file;
  }
}
