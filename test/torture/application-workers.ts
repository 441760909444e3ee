// Runs external workers, each behind its own link. A worker that exits is restarted, as by a supervisor.
import { ExternalWorkerProcess, type ExternalWorkerOptions } from "../support/external-worker.js";
import type { Journal } from "../support/journal.js";
import type { MeshProcess } from "../support/mesh-process.js";
import { WorkerLink } from "../support/worker-link.js";
import type { Violation } from "./journal-check.js";

/** Slots per worker. */
const SLOTS = 30;

interface Place {
  readonly link: WorkerLink;
  process: ExternalWorkerProcess;
}

export class ApplicationWorkers {
  readonly #places: Place[] = [];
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
    const { proofs } = mesh;
    const own = (await mesh.http.workers()).map(({ address }) => address);
    const nodes = onlyAddress === undefined ? own : [onlyAddress];
    for (let at = 1; at <= count; at += 1) {
      const link = await WorkerLink.start();
      link.allowedAddress = onlyAddress;
      const name = `app${at}`;
      const env = link.environment;
      workers.#run(link, {
        name,
        nodes,
        types: ["hold"],
        concurrency: SLOTS,
        journal,
        proofs,
        env,
      });
    }
    await Promise.all(workers.#places.map((place) => place.process.attached()));
    return workers;
  }

  get count(): number {
    return this.#places.length;
  }

  pid(at: number): number {
    return this.#at(at).process.pid;
  }

  link(at: number): WorkerLink {
    return this.#at(at).link;
  }

  async close(): Promise<void> {
    this.#stopped = true;
    await Promise.all(
      this.#places.map(async ({ link, process }) => {
        await process.close();
        link.close();
      }),
    );
  }

  #at(at: number): Place {
    const place = this.#places[at];
    if (place === undefined) throw new Error(`there is no worker ${at}`);
    return place;
  }

  #run(link: WorkerLink, options: ExternalWorkerOptions): void {
    const place = { link, process: ExternalWorkerProcess.launch(options) };
    this.#places.push(place);
    const startAgain = async (): Promise<void> => {
      const { code, stderr } = await place.process.ended;
      if (this.#stopped) return;
      // The code is null if a signal killed it.
      if (code !== null) {
        this.violations.push({ id: options.name, what: `ended with ${code}: ${stderr}` });
      }
      place.process = ExternalWorkerProcess.launch(options);
      await startAgain();
    };
    void startAgain();
  }
}
