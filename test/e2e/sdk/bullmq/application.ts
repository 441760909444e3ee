// Creates BullMQ objects as an application does, on the default backend, and closes them afterwards.
import {
  FlowProducer,
  type Job,
  type Processor,
  Queue,
  QueueEvents,
  type QueueOptions,
  Worker,
  type WorkerOptions,
} from "bullmq";
import { waitFor } from "../../../support/wait-for.js";

export const HOUR_MS = 3_600_000;

export type TestJob = Job<unknown, unknown>;
export type TestQueue = Queue<unknown, unknown>;
export type TestWorker = Worker<unknown, unknown>;

export class Application {
  /** The `error` events of its objects, except for reconnection errors caused by an overloaded machine. */
  readonly errors: string[] = [];
  readonly #resources: { close(): Promise<void> }[] = [];

  /** @param name the default queue name */
  constructor(
    readonly name: string,
    readonly connection: { readonly host: string; readonly port: number },
  ) {}

  queue(options: Partial<QueueOptions> = {}, name = this.name): TestQueue {
    return this.#track(new Queue<unknown, unknown>(name, this.#withConnection(options)));
  }

  worker(
    processor: Processor<unknown, unknown> | URL | null,
    options: Partial<WorkerOptions> = {},
    name = this.name,
  ): TestWorker {
    return this.#track(
      new Worker<unknown, unknown>(name, processor, this.#withConnection(options)),
    );
  }

  /** Resolves once the `QueueEvents` is listening, so that no later event is missed. */
  async events(): Promise<QueueEvents> {
    const events = this.#track(new QueueEvents(this.name, this.#withConnection({})));
    await events.waitUntilReady();
    // On Redis, events are delivered only from the first read onwards, and `waitUntilReady` does not wait for
    // that read.
    const queue = this.queue();
    let isListening = false;
    events.once("cleaned", () => (isListening = true));
    await waitFor("QueueEvents is listening", async () => {
      await queue.clean(HOUR_MS, 1, "failed");
      return isListening;
    });
    return events;
  }

  flows(): FlowProducer {
    return this.#track(new FlowProducer(this.#withConnection({})));
  }

  async close(): Promise<void> {
    await Promise.all(
      this.#resources.map((one) => (one instanceof Worker ? one.close(true) : one.close())),
    );
  }

  #withConnection<Options>(options: Options): Options & Pick<Application, "connection"> {
    return { ...options, connection: this.connection };
  }

  #track<T extends NodeJS.EventEmitter & { close(): Promise<void> }>(object: T): T {
    object.on("error", ({ message }: Error) => {
      if (!message.includes("failed, retrying")) this.errors.push(message);
    });
    this.#resources.push(object);
    return object;
  }
}

/** Returns a promise and the function that resolves it. */
export function gate(): { readonly opened: Promise<void>; readonly open: () => void } {
  const { promise: opened, resolve: open } = Promise.withResolvers<void>();
  return { opened, open };
}

/** Resolves to the call's value, or to its error message if it rejects. */
export function outcomeOf(call: Promise<unknown>): Promise<unknown> {
  return call.catch((error: unknown) => (error as Error).message);
}

export function namesOf(jobs: readonly { readonly name: string }[]): string[] {
  return jobs.map(({ name }) => name);
}

export async function waitForCounts(
  queue: Pick<TestQueue, "getJobCounts">,
  expected: Readonly<Record<string, number>>,
): Promise<void> {
  await waitFor(`the counts are ${JSON.stringify(expected)}`, async () => {
    const counts = await queue.getJobCounts();
    if (Object.entries(expected).every(([state, count]) => counts[state] === count)) return true;
    throw new Error(JSON.stringify(counts));
  });
}

/** Returns what an application can read from a stored job, without timestamps and stack frames. */
export async function viewOf(queue: TestQueue, id: string | undefined): Promise<unknown> {
  const job = await queue.getJob(id ?? "");
  if (job === undefined) return undefined;
  const { name, data, opts, progress, returnvalue, failedReason, priority, parentKey } = job;
  return {
    ...{ id, name, data, opts, progress, returnvalue, failedReason, priority, parentKey },
    state: await job.getState(),
    attemptsMade: job.attemptsMade,
    attemptsStarted: job.attemptsStarted,
    stacks: job.stacktrace?.map((stack) => stack.split("\n")[0]),
    isProcessed: job.processedOn !== undefined,
    isFinished: job.finishedOn !== undefined,
  };
}

/** Runs the waiting jobs one at a time until `count` have started, and returns their names. */
export async function runAndRecordOrder(app: Application, count: number): Promise<string[]> {
  const names: string[] = [];
  const worker = app.worker(({ name }) => Promise.resolve(names.push(name)));
  await waitFor(`${count} jobs have started`, () => names.length >= count);
  await worker.close();
  return names;
}
