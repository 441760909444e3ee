// A BullMQ application on a mesh.
import type * as bullmq from "bullmq";
import type { Job, Processor, Queue, WorkerOptions } from "bullmq";
import type * as backend from "../../../src/sdk/bullmq/index.js";
import type { MixedMesh } from "./mixed-mesh.js";

const OPTIONS = { connection: {} };

/** BullMQ with one build of the backend. */
export class Application {
  readonly #library: typeof bullmq;
  readonly #factory: bullmq.BackendFactory;
  readonly #open: { close(): Promise<void> }[] = [];
  /** What the workers have emitted. */
  readonly errors: Error[] = [];

  constructor(mesh: MixedMesh, library: typeof bullmq, { taskmeshBackend }: typeof backend) {
    this.#library = library;
    this.#factory = taskmeshBackend({ nodes: mesh.addresses, token: mesh.env["TASKMESH_TOKEN"] });
  }

  queue(name: string): Queue {
    return this.#track(new this.#library.Queue(name, OPTIONS, this.#factory)) as Queue;
  }

  flows(): bullmq.FlowProducer {
    return this.#track(
      new this.#library.FlowProducer(OPTIONS, this.#factory),
    ) as bullmq.FlowProducer;
  }

  worker(name: string, processor: Processor | null, options?: Partial<WorkerOptions>) {
    const { Worker } = this.#library;
    const worker = new Worker(name, processor, { ...OPTIONS, ...options }, this.#factory);
    return this.#track(worker.on("error", (error) => this.errors.push(error)));
  }

  /**
   * Runs the jobs of flows. A job returns its name and its children's values. A job named "fails" fails, and one
   * named "spawns" first adds two children to the queue in its data.
   */
  flowWorker(name: string, options?: Partial<WorkerOptions>) {
    return this.worker(name, (job, token) => this.runFlowJob(job, token), options);
  }

  async runFlowJob(job: Job, token = ""): Promise<string> {
    if (job.name === "fails") throw new Error("on purpose");
    const { childQueue } = job.data as { childQueue?: string };
    if (childQueue !== undefined) {
      const opts = { parent: { id: job.id ?? "", queue: job.queueQualifiedName } };
      await this.queue(childQueue).addBulk(["x", "y"].map((name) => ({ name, data: {}, opts })));
      await job.updateData({});
    }
    if (job.name === "spawns" && (await job.moveToWaitingChildren(token)))
      throw new this.#library.WaitingChildrenError();
    const values = Object.values(await job.getChildrenValues<string>());
    const ignored = Object.values(await job.getIgnoredChildrenFailures());
    const children = [...values, ...ignored].sort();
    return children.length === 0 ? job.name : `${job.name}(${children.join()})`;
  }

  /** Runs the next `count` jobs of a queue, and no others. */
  async runNext(name: string, count: number, run = this.runFlowJob.bind(this)): Promise<void> {
    const worker = this.worker(name, null, { metrics: { maxDataPoints: 10 } });
    for (let done = 0; done < count;) {
      const job = (await worker.getNextJob("token")) as Job | undefined;
      if (job === undefined) continue;
      done += 1;
      await run(job, "token").then(
        (value) => job.moveToCompleted(value, "token", false),
        (error: unknown) =>
          error instanceof this.#library.WaitingChildrenError
            ? undefined
            : job.moveToFailed(error as Error, "token", false),
      );
    }
    await worker.close();
  }

  async close(): Promise<void> {
    while (this.#open.length > 0) await Promise.all(this.#open.splice(0).map((one) => one.close()));
  }

  #track<T extends { close(): Promise<void> }>(resource: T): T {
    this.#open.push(resource);
    return resource;
  }
}
