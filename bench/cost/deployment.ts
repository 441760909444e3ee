// One build's mesh and application, laid out in the same way for every build.
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { descendantsOf } from "../../test/support/process-tree.js";
import { waitFor } from "../../test/support/wait-for.js";
import { cliEntryOf } from "../measuring/builds.js";
import type { Part } from "../measuring/cpu-time.js";
import { Program } from "../measuring/program.js";
import { type Postgres, startPostgres } from "../systems/postgres.js";
import { Taskmesh } from "../systems/taskmesh.js";
import { Application, type Timings } from "./application.js";
import type { Load } from "./cases.js";
import { countingEnv, processCounts, redisCounts } from "./counts.js";

const NODES = { leader: "n1", "first follower": "n2", "second follower": "n3" };
export const SERVER_PARTS = [...Object.keys(NODES), "gateway", "Redis"];
const MESH_SETTINGS = { redisSync: "everysec", concurrency: 20, workers: 3 } as const;

export class Deployment {
  readonly #checkout: string;
  readonly #programs: Program[] = [];
  #application: Application | undefined;
  #startedSystem: Taskmesh | undefined;
  #postgres: Postgres | undefined;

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
    const entry = cliEntryOf(this.#checkout);
    this.#startedSystem = await Taskmesh.start({ ...MESH_SETTINGS, env }, {}, { entry });
    const { mesh } = this.#system;
    await waitFor(`${NODES.leader} is the leader`, async () => {
      if ((await mesh.leaderId()) === NODES.leader) return true;
      await mesh.http.call("POST", "/cluster/transfer", { to: NODES.leader });
      return false;
    });
    if (this.load === undefined) return;

    // A worker picks one of its addresses at random, which is usually a follower. It learns the others from there.
    const { members } = await mesh.http.cluster();
    const node = members.find(({ id }) => id === NODES["first follower"])?.address ?? "";
    if (this.load.call === "outbox") this.#postgres = await startPostgres();
    const databaseUrl = this.#postgres && `${this.#postgres.url}/postgres`;
    if (databaseUrl !== undefined) {
      const database = ["--database-url", databaseUrl];
      await promisify(execFile)(process.execPath, [entry, "outbox", "init", ...database]);
      const relay = new Program("relay", {
        folder: new URL(".", import.meta.url),
        env,
        detached: false,
      });
      this.#programs.push(relay);
      await relay.run(process.execPath, entry, "outbox", "relay", ...database, "--nodes", node);
    }
    this.#application = new Application(this.load, env);
    this.#programs.push(...this.#application.programs);
    const connection = { nodes: [node] };
    await this.#application.start({ checkout: this.#checkout, connection, databaseUrl });
  }

  /** Undefined if there is no load. */
  async runSecond(): Promise<Timings | undefined> {
    return this.#application?.runSecond();
  }

  parts(): readonly Part[] {
    const { redis } = this.#system;
    const servers = Object.entries({
      Redis: redis,
      ...(this.#postgres && { PostgreSQL: this.#postgres }),
    });
    const processes = this.#nodeJsProcesses();
    return [
      ...Array.from(new Set(processes.map(([name]) => name)), (name) => ({
        name,
        processes: processes
          .filter(([role]) => role === name)
          .map(([, pid]) => [pid, ...descendantsOf(pid).map((child) => child.pid)]),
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
    await Promise.all(this.#programs.map((program) => program.stop()));
    await Promise.all([this.#startedSystem?.stop(), this.#postgres?.stop()]);
  }

  #nodeJsProcesses(): readonly (readonly [name: string, pid: number])[] {
    const { mesh } = this.#system;
    return [
      ...Object.entries(NODES).map(([name, id]) => [name, mesh.nodePid(id)] as const),
      ["gateway", mesh.gatewayPid()],
      ...this.#programs.flatMap(({ name, pid }) =>
        pid === undefined ? [] : [[name, pid] as const],
      ),
    ];
  }
}
