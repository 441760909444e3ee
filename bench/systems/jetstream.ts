// Runs NATS JetStream with the durability of a mesh: three servers that sync every write to a replicated work queue.
import { type ChildProcess, spawn } from "node:child_process";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  AckPolicy,
  type JetStreamManager,
  jetstreamManager,
  RetentionPolicy,
  StorageType,
} from "@nats-io/jetstream";
import { connect, type NatsConnection } from "@nats-io/transport-node";
import { freePorts } from "../../test/support/free-ports.js";
import { waitFor } from "../../test/support/wait-for.js";
import { MissingToolError } from "../headline/environments.js";
import type { Part } from "../measuring/cpu-time.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { killProcess } from "../measuring/kill-process.js";
import { findNatsServer } from "./nats-binary.js";
import { QUEUE } from "./queue-system.js";

const REPLICAS = 3;
/** A consumer can only be paused until a given time. */
const PAUSE_MS = 3_600_000;
const START_REQUEST_TIMEOUT_MS = 1_000;
const REQUEST_TIMEOUT_MS = 60_000;

/** The stream, its subjects' prefix and its consumer are all named `QUEUE`. */
export class JetStream {
  /** Keyed by the server's name, which is its address. */
  readonly #servers = new Map<string, ChildProcess>();
  readonly #folder: string;
  #connection: NatsConnection | undefined;
  #startedManager: JetStreamManager | undefined;

  private constructor(folder: string) {
    this.#folder = folder;
    stopOnInterrupt(this);
  }

  /** @throws MissingToolError */
  static async start(): Promise<JetStream> {
    const binary = findNatsServer();
    if (binary === undefined) {
      throw new MissingToolError(
        'requires nats-server on PATH or in Go\'s bin folder; run "go install github.com/nats-io/nats-server/v2@latest"',
      );
    }
    const system = new JetStream(await mkdtemp(path.join(tmpdir(), "taskmesh-nats-")));
    try {
      await system.#startServers(binary.program);
      await system.#createQueue();
      return system;
    } catch (error) {
      await system.stop();
      throw error;
    }
  }

  get #manager(): JetStreamManager {
    if (this.#startedManager === undefined) throw new Error("JetStream has not started");
    return this.#startedManager;
  }

  /** The address that saves a producer a hop. */
  async streamLeader(): Promise<string> {
    return (await this.#manager.streams.info(QUEUE)).cluster?.leader ?? "";
  }

  /** The address that saves a worker a hop. */
  async consumerLeader(): Promise<string> {
    return (await this.#manager.consumers.info(QUEUE, QUEUE)).cluster?.leader ?? "";
  }

  async pause(): Promise<void> {
    await this.#manager.consumers.pause(QUEUE, QUEUE, new Date(Date.now() + PAUSE_MS));
  }

  async resume(): Promise<void> {
    await this.#manager.consumers.resume(QUEUE, QUEUE);
  }

  /** A work queue deletes a message once its acknowledgement is committed. */
  async unfinished(): Promise<number> {
    return (await this.#manager.streams.info(QUEUE)).state.messages;
  }

  async parts(): Promise<readonly Part[]> {
    const leader = await this.streamLeader();
    const processesOf = (isLeader: boolean) =>
      [...this.#servers].flatMap(([name, { pid }]) =>
        pid !== undefined && (name === leader) === isLeader ? [[pid]] : [],
      );
    return [
      { name: "leader", processes: processesOf(true) },
      { name: "each follower", processes: processesOf(false) },
      { name: "client", processes: [[process.pid]] },
    ];
  }

  async stop(): Promise<void> {
    await this.#connection?.close();
    await Promise.all([...this.#servers.values()].map(killProcess));
    await rm(this.#folder, { recursive: true, force: true });
    cancelStopOnInterrupt(this);
  }

  async #startServers(program: string): Promise<void> {
    const addresses = (await freePorts(2 * REPLICAS)).map((port) => `127.0.0.1:${port}`);
    const peerAddresses = addresses.splice(REPLICAS);
    const routes = peerAddresses.map((address) => `nats://${address}`);
    for (const [at, address] of addresses.entries()) {
      const folder = path.join(this.#folder, String(at));
      const config = {
        server_name: address,
        listen: address,
        jetstream: { store_dir: folder, sync_interval: "always" },
        cluster: { name: QUEUE, listen: peerAddresses[at], routes },
      };
      await writeFile(`${folder}.conf`, JSON.stringify(config));
      this.#servers.set(address, spawn(program, ["-c", `${folder}.conf`], { stdio: "ignore" }));
    }
  }

  async #createQueue(): Promise<void> {
    const servers = [...this.#servers.keys()];
    const connection = await waitFor("a NATS server listens", () => connect({ servers }));
    this.#connection = connection;
    // A request gets no response until the servers have elected a leader.
    await waitFor("JetStream has created the stream and its consumer", async () => {
      const manager = await jetstreamManager(connection, { timeout: START_REQUEST_TIMEOUT_MS });
      await manager.streams.add({
        name: QUEUE,
        subjects: [`${QUEUE}.*`],
        retention: RetentionPolicy.Workqueue,
        storage: StorageType.File,
        num_replicas: REPLICAS,
      });
      return manager.consumers.add(QUEUE, {
        durable_name: QUEUE,
        ack_policy: AckPolicy.Explicit,
        // The default of 1,000 would make deliveries wait for the commit of earlier acknowledgements.
        max_ack_pending: -1,
      });
    });
    this.#startedManager = await jetstreamManager(connection, { timeout: REQUEST_TIMEOUT_MS });
  }
}
