// Runs external worker processes alongside a mesh. Tasks that require `application` run only in these workers.
// Tasks that require `node` run in the nodes, which have the same handlers.
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import type { Part } from "../measuring/cpu-time.js";
import { type MeasuredSystem, NOOP_TASK, type Settings, type Task } from "./queue-system.js";
import { Taskmesh } from "./taskmesh.js";

const PROGRAM = fileURLToPath(new URL("./application.mjs", import.meta.url));
/** How many processes start concurrently. */
const START_CONCURRENCY = 4;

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
    const applications = new Applications();
    const nodes = (await mesh.http.workers()).map(({ address }) => address).join();
    while (applications.#processes.length < count) {
      const group = Array.from(
        { length: Math.min(START_CONCURRENCY, count - applications.#processes.length) },
        () => fork(PROGRAM, [nodes, String(concurrency)]),
      );
      applications.#processes.push(...group);
      await Promise.all(group.map((one) => once(one, "message")));
    }
    return applications;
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
          const exited = once(one, "exit");
          one.kill("SIGKILL");
          await exited;
        }),
    );
  }
}

/** Starts three nodes whose tasks all run in worker processes, like those of the other systems. */
export async function withApplications(settings: Settings): Promise<MeasuredSystem> {
  const system = await Taskmesh.start({ ...settings, workers: 3 });
  const applications = await Applications.start(
    system,
    settings.workers,
    settings.concurrency,
  ).catch(async (error: unknown) => {
    await system.stop();
    throw error;
  });
  const requireApplication = (task: Task = NOOP_TASK): Task => ({
    ...task,
    requires: ["application"],
  });
  return {
    name: system.name,
    submit: (tasks, task) => system.submit(tasks, requireApplication(task)),
    run: (task) => system.run(requireApplication(task)),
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
