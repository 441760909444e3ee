// Runs external worker processes alongside a mesh. Tasks that require `application` run only in these workers.
// Tasks that require `node` run in the nodes, which have the same handlers.
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import type { Part } from "../measuring/cpu-time.js";
import { type LoadedSystem, NOTHING, type Setting, type Task } from "./queue-system.js";
import { Taskmesh } from "./taskmesh.js";

const PROGRAM = fileURLToPath(new URL("./application.mjs", import.meta.url));
/** How many processes start concurrently. */
const STARTING = 4;

/** Overrides for the `worker` section of the mesh's config. */
export const NODE_WORKERS = {
  handlers: fileURLToPath(new URL("./own-handlers.mjs", import.meta.url)),
  labels: ["node"],
};

export class Applications {
  readonly #processes: ChildProcess[] = [];

  /** Resolves once all the workers have connected to the mesh. */
  static async start(
    { mesh }: Taskmesh,
    count: number,
    concurrency: number,
  ): Promise<Applications> {
    const started = new Applications();
    const nodes = (await mesh.http.workers()).map(({ address }) => address).join();
    while (started.#processes.length < count) {
      const group = Array.from(
        { length: Math.min(STARTING, count - started.#processes.length) },
        () => fork(PROGRAM, [nodes, String(concurrency)]),
      );
      started.#processes.push(...group);
      await Promise.all(group.map((one) => once(one, "message")));
    }
    return started;
  }

  get part(): Part {
    const processes = this.#processes.map(({ pid }) => (pid === undefined ? [] : [pid]));
    return { name: "each application", processes };
  }

  async stop(): Promise<void> {
    await Promise.all(
      this.#processes
        .filter(({ exitCode, signalCode }) => exitCode === null && signalCode === null)
        .map(async (one) => {
          const ended = once(one, "exit");
          one.kill("SIGKILL");
          await ended;
        }),
    );
  }
}

/** Starts three nodes whose tasks all run in worker processes, like those of the other systems. */
export async function withApplications(setting: Setting): Promise<LoadedSystem> {
  const system = await Taskmesh.start({ ...setting, workers: 3 });
  const applications = await Applications.start(system, setting.workers, setting.concurrency).catch(
    async (error: unknown) => {
      await system.stop();
      throw error;
    },
  );
  const external = (task: Task = NOTHING): Task => ({ ...task, requires: ["application"] });
  return {
    name: system.name,
    submit: (tasks, task) => system.submit(tasks, external(task)),
    run: (task) => system.run(external(task)),
    idle: () => system.idle(),
    pause: () => system.pause(),
    resume: () => system.resume(),
    parts: async () => [{ ...applications.part, name: "each worker" }, ...(await system.parts())],
    async stop() {
      await applications.stop();
      await system.stop();
    },
  };
}
