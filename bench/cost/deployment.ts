// One build's mesh and application, laid out in the same way for every build.
import { execFile } from "node:child_process";
import path from "node:path";
import { promisify } from "node:util";
import { descendantsOf } from "../../test/support/process-tree.js";
import { waitFor } from "../../test/support/wait-for.js";
import type { Part } from "../measuring/cpu-time.js";
import { Program } from "../measuring/program.js";
import { type Postgres, startPostgres } from "../systems/postgres.js";
import { Taskmesh } from "../systems/taskmesh.js";
import type { Load } from "./cases.js";
import { countingEnv, processCounts, redisCounts } from "./counts.js";

export const CLI_ENTRY = "dist/cli/child.js";
const NODES = { leader: "n1", "first follower": "n2", "second follower": "n3" };
const MESH_SETTINGS = { redisSync: "everysec", concurrency: 20, workers: 3 } as const;

export interface Timings {
  readonly callsMs: readonly number[];
  /** From the start of the last call until the worker has run every task. */
  readonly finishMs: number;
}

export class Deployment {
  readonly #checkout: string;
  readonly #programs = new Map<"relay" | "worker" | "producer", Program>();
  #startedSystem: Taskmesh | undefined;
  #postgres: Postgres | undefined;
  #submittedTasks = 0;

  /** @param checkout a built clone, whose servers and SDK are used */
  constructor(
    readonly name: string,
    checkout: string,
    readonly load: Load | undefined,
  ) {
    this.#checkout = checkout;
  }

  get #system(): Taskmesh {
    if (this.#startedSystem === undefined) throw new Error(`${this.name} has not started`);
    return this.#startedSystem;
  }

  async start(baseEnv: NodeJS.ProcessEnv): Promise<void> {
    const env = countingEnv(baseEnv);
    const entry = path.join(this.#checkout, CLI_ENTRY);
    this.#startedSystem = await Taskmesh.start({ ...MESH_SETTINGS, env }, {}, { entry });
    const { mesh } = this.#system;
    await waitFor(`${NODES.leader} is the leader`, async () => {
      if ((await mesh.leaderId()) === NODES.leader) return true;
      await mesh.http.call("POST", "/cluster/transfer", { to: NODES.leader });
      return false;
    });
    if (this.load === undefined) return;

    const launch = async (role: "relay" | "worker" | "producer", ...args: readonly string[]) => {
      const program = new Program(role, {
        folder: new URL(".", import.meta.url),
        env,
        detached: false,
      });
      this.#programs.set(role, program);
      await program.run(process.execPath, ...args);
      return program;
    };
    // A worker picks one of its addresses at random, which is usually a follower. It learns the others from there.
    const { members } = await mesh.http.cluster();
    const node = members.find(({ id }) => id === NODES["first follower"])?.address ?? "";
    if (this.load.call === "outbox") this.#postgres = await startPostgres();
    const databaseUrl = this.#postgres && `${this.#postgres.url}/postgres`;
    if (databaseUrl !== undefined) {
      const database = ["--database-url", databaseUrl];
      await promisify(execFile)(process.execPath, [entry, "outbox", "init", ...database]);
      await launch("relay", entry, "outbox", "relay", ...database, "--nodes", node);
    }
    const settings = { ...this.load, checkout: this.#checkout, nodes: [node], databaseUrl };
    await Promise.all(
      (["worker", "producer"] as const).map(async (role) => {
        const program = await launch(role, "application.mjs", role, JSON.stringify(settings));
        await program.request({ tasks: 0 });
      }),
    );
  }

  /** Submits the tasks of one second, and waits until they have run. Undefined if there is no load. */
  async runSecond(): Promise<Timings | undefined> {
    const tasks = this.load?.rate ?? 0;
    this.#submittedTasks += tasks;
    const [sent, finished] = await Promise.all([
      this.#programs
        .get("producer")
        ?.request<{ callsMs: number[]; lastCallAtMs: number }>({ tasks }),
      this.#programs.get("worker")?.request<{ atMs: number }>({ tasks: this.#submittedTasks }),
    ]);
    return (
      sent && finished && { callsMs: sent.callsMs, finishMs: finished.atMs - sent.lastCallAtMs }
    );
  }

  parts(): readonly Part[] {
    const { redis } = this.#system;
    const servers = Object.entries({
      Redis: redis,
      ...(this.#postgres && { PostgreSQL: this.#postgres }),
    });
    return [
      ...this.#nodeJsProcesses().map(([name, pid]) => ({
        name,
        processes: [[pid, ...descendantsOf(pid).map((child) => child.pid)]],
      })),
      ...servers.map(([name, { pid }]) => ({
        name,
        processes: [[pid]],
        includesChildren: name === "PostgreSQL",
      })),
    ];
  }

  /**
   * Totals since the start, by name.
   * @throws Error if the leader has changed, because the builds are then no longer comparable
   */
  async counts(): Promise<Readonly<Record<string, number>>> {
    const { mesh, redis } = this.#system;
    const pids = this.#nodeJsProcesses().map(([, pid]) => pid);
    const { leader, commitIndex } = await mesh.http.cluster();
    if (leader?.id !== NODES.leader)
      throw new Error(`the leader of ${this.name} has changed; lower --rate or free the machine`);
    return {
      "log entries": commitIndex,
      ...(await processCounts(pids)),
      ...(await redisCounts(redis.url)),
    };
  }

  async stop(): Promise<void> {
    await Promise.all([...this.#programs.values()].map((program) => program.stop()));
    await Promise.all([this.#startedSystem?.stop(), this.#postgres?.stop()]);
  }

  #nodeJsProcesses(): readonly (readonly [name: string, pid: number])[] {
    const { mesh } = this.#system;
    return [
      ...Object.entries(NODES).map(([name, id]) => [name, mesh.nodePid(id)] as const),
      ["gateway", mesh.gatewayPid()],
      ...[...this.#programs].flatMap(([name, { pid }]) =>
        pid === undefined ? [] : [[name, pid] as const],
      ),
    ];
  }
}
