// Starts, kills and partitions the processes of the lab's task queue.
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { createInterface } from "node:readline";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import { bundle } from "../bundle.js";
import type { Solution } from "../exercises.js";
import { loadDefinition, NODE_IDS, QueueClient } from "./service.js";

const PROTO_FILE = path.join(packageRoot, "lab/queue/queue.proto");

export class QueueProcesses {
  /** The nodes that are running. */
  readonly clients = new Map<string, QueueClient>();
  /** One side of the partition. Empty if there is none. */
  partitioned: readonly string[] = [];
  readonly #children = new Map<string, ChildProcess>();
  readonly #definition = loadDefinition(PROTO_FILE);
  readonly #directory = mkdtempSync(path.join(tmpdir(), "taskmesh-lab-"));
  readonly #program = path.join(this.#directory, "node.mjs");

  /** The nodes and their data are removed when this process exits. */
  constructor(readonly onOutput: (line: string) => void) {
    process.once("exit", () => {
      for (const child of this.#children.values()) child.kill("SIGKILL");
      rmSync(this.#directory, { recursive: true, force: true, maxRetries: 5 });
    });
  }

  async start(solution: Solution): Promise<void> {
    await bundle("queue/node.ts", solution, this.#program);
    await Promise.all(NODE_IDS.map((id) => this.#spawn(id)));
    await this.partition([]);
  }

  async kill(id: string): Promise<void> {
    const child = this.#children.get(id);
    if (child === undefined) return;
    child.kill("SIGKILL");
    await once(child, "close");
  }

  async restart(id: string): Promise<void> {
    await this.kill(id);
    await this.#spawn(id);
    await this.partition(this.partitioned);
  }

  /** Gives each node the addresses of the nodes on its side. */
  async partition(group: readonly string[]): Promise<void> {
    this.partitioned = group;
    const running = [...this.clients];
    await Promise.all(
      running.map(([id, client]) => {
        const side = running.filter(([peer]) => group.includes(peer) === group.includes(id));
        return client.call("Connect", {
          addresses: Object.fromEntries(side.map(([peer, { address }]) => [peer, address])),
        });
      }),
    );
  }

  #spawn(id: string): Promise<void> {
    const stateFile = path.join(this.#directory, `${id}.json`);
    const child = fork(this.#program, [id, stateFile, PROTO_FILE], {
      silent: true,
      execArgv: ["--enable-source-maps"],
    });
    this.#children.set(id, child);
    for (const input of [child.stdout, child.stderr]) {
      if (input !== null)
        createInterface({ input }).on("line", (line) => this.onOutput(`[${id}] ${line}`));
    }
    return new Promise((resolve, reject) => {
      child.once("message", (address: string) => {
        this.clients.set(id, new QueueClient(this.#definition, address));
        resolve();
      });
      child.once("error", reject);
      child.once("close", (code) => {
        this.#children.delete(id);
        this.clients.get(id)?.close();
        this.clients.delete(id);
        if (code !== null) this.onOutput(`[${id}] exited with code ${code}`);
        reject(new Error(`${id} did not start`));
      });
    });
  }
}
