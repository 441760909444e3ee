// Runs external workers, each behind its own link. A worker that exits is restarted, as by a supervisor.
import {
  ExternalWorkerProcess,
  type ExternalWorkerOptions,
} from "../../support/external-worker.js";
import type { Journal } from "../../support/journal.js";
import type { MeshProcess } from "../../support/mesh-process.js";
import { WorkerLink } from "../../support/worker-link.js";
import type { Violation } from "./journal-check.js";

/** Slots per worker. */
const SLOTS = 30;

interface SupervisedWorker {
  readonly link: WorkerLink;
  process: ExternalWorkerProcess;
}

export class ApplicationWorkers {
  readonly #workers: SupervisedWorker[] = [];
  #stopped = false;
  /** Processes that exited without being killed. */
  readonly violations: Violation[] = [];

  /**
   * Starts `count` workers and resolves once they are attached.
   * @param onlyAddress a proxy's address; the nodes' own addresses are then firewalled
   */
  static async start(
    count: number,
    mesh: MeshProcess,
    journal: Journal,
    onlyAddress?: string,
  ): Promise<ApplicationWorkers> {
    const workers = new ApplicationWorkers();
    const { credentials } = mesh;
    const nodeAddresses = (await mesh.http.workers()).map(({ address }) => address);
    const nodes = onlyAddress === undefined ? nodeAddresses : [onlyAddress];
    for (let index = 1; index <= count; index += 1) {
      const link = await WorkerLink.start();
      link.allowedAddress = onlyAddress;
      const name = `app${index}`;
      const env = link.environment;
      workers.#run(link, {
        name,
        nodes,
        types: ["hold"],
        concurrency: SLOTS,
        journal,
        credentials,
        env,
      });
    }
    await Promise.all(workers.#workers.map((worker) => worker.process.waitUntilAttached()));
    return workers;
  }

  get count(): number {
    return this.#workers.length;
  }

  pid(index: number): number {
    return this.#workerAt(index).process.pid;
  }

  link(index: number): WorkerLink {
    return this.#workerAt(index).link;
  }

  async close(): Promise<void> {
    this.#stopped = true;
    await Promise.all(
      this.#workers.map(async ({ link, process }) => {
        await process.close();
        link.close();
      }),
    );
  }

  #workerAt(index: number): SupervisedWorker {
    const worker = this.#workers[index];
    if (worker === undefined) throw new Error(`there is no worker ${index}`);
    return worker;
  }

  #run(link: WorkerLink, options: ExternalWorkerOptions): void {
    const worker = { link, process: ExternalWorkerProcess.launch(options) };
    this.#workers.push(worker);
    const restartOnExit = async (): Promise<void> => {
      const { code, stderr } = await worker.process.exited;
      if (this.#stopped) return;
      // The code is null if a signal killed it.
      if (code !== null) {
        this.violations.push({ id: options.name, message: `ended with ${code}: ${stderr}` });
      }
      worker.process = ExternalWorkerProcess.launch(options);
      await restartOnExit();
    };
    void restartOnExit();
  }
}
