// Runs a generated program on one backend. After each step it reports the step's results, the state of the queues
// and the new events.
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, QueueEventsProducer, Worker } from "bullmq";
import { waitFor } from "../../../../support/wait-for.js";
import {
  Application,
  HOUR_MS,
  type TestJob,
  type TestQueue,
  type TestWorker,
} from "../application.js";
import type { Backend } from "./backends.js";
import { runEpisode } from "./episodes.js";
import {
  type Call,
  LISTS,
  type Program,
  type QueueKey,
  QUEUES,
  STATES,
  type Step,
} from "./generator.js";
import {
  arrangeEvents,
  type Normalizer,
  type QueueEvent,
  sorted,
  stableResult,
} from "./observations.js";
import { backoffStrategy, followPlan, nextMillisecond } from "./processor.js";

/** The `due` step sets a delay of 1 ms, which has expired after this long. */
const DUE_MS = 100;
const RELEASING_METHODS = /^moveTo/;

/** The BullMQ objects of one queue. */
interface Site {
  readonly queue: TestQueue;
  /** Calls `getNextJob`. */
  readonly worker: TestWorker;
  readonly events: QueueEventsProducer;
  /** Uses the worker's SDK and session, so that a mark cannot overtake an `active` event. */
  readonly marks: QueueEventsProducer;
  readonly listener: Listener;
  readonly held: TestJob[];
  /** The job IDs in each state after the previous step. */
  lists: Record<string, string[]>;
}

/** Records all events. A `mark` event, which the interpreter publishes, shows that it has caught up. */
class Listener extends QueueEvents {
  readonly seen: QueueEvent[] = [];
  readonly marks = new Map<string, string>();
  reported = 0;

  override emit(event: string, ...args: unknown[]): boolean {
    const [payload, id] = args as [{ text: string }, string];
    if (event === "mark") this.marks.set(payload.text, id);
    // The only argument of `drained` is the event's ID.
    else if (event === "drained") this.seen.push([event, {}]);
    else if (event !== "error" && !event.includes(":")) this.seen.push([event, payload]);
    return super.emit(event as "error", ...(args as [Error]));
  }
}

export class Interpreter {
  readonly #resources: { close(): Promise<void> }[] = [];
  readonly #errors: string[] = [];
  readonly #sites: Record<QueueKey, Site>;
  readonly #flows: FlowProducer;
  readonly #prefix: { prefix?: string };
  #serial = 0;

  constructor(
    readonly program: Program,
    readonly name: string,
    readonly backend: Backend,
    readonly normalizer: Normalizer,
    /** Awaits every call. If Redis gives the same outcome either way, unawaited calls apply in call order. */
    readonly awaitsEveryCall: boolean,
  ) {
    backend.select();
    this.#prefix = program.prefix === undefined ? {} : { prefix: program.prefix };
    this.#flows = this.#track(new FlowProducer(this.#options()));
    this.#sites = { a: this.#open(`${name}-a`), b: this.#open(`${name}-b`) };
  }

  /** Waits until every object is connected and listening. */
  async start(): Promise<unknown> {
    const [remote, { a }] = [this.backend.remote("listener"), this.#sites];
    await remote.request("listen", a.queue.name, this.#prefix);
    for (const { queue, worker, events, listener } of Object.values(this.#sites)) {
      await Promise.all([queue.getVersion(), worker.waitUntilReady()]);
      // A listener receives only the events after its first read, which nothing announces.
      await waitFor("the listeners receive events", async () => {
        await events.publishEvent({ eventName: "mark", text: "start" });
        const seenRemotely = await remote.request<unknown[]>("recorded", a.queue.name);
        return listener.marks.size > 0 && seenRemotely.length > 0;
      });
    }
    const workers = await this.#sites.a.queue.getWorkersCount();
    return this.#observe({ workers });
  }

  async step(step: Step): Promise<unknown> {
    return this.#observe(await this.#perform(step, this.#sites[step.queue]));
  }

  /** Stops as an application does before a restart: it returns its active jobs, and closes everything. */
  async stop(): Promise<void> {
    for (const { held } of Object.values(this.#sites))
      for (const job of held) await settle(() => job.moveToWait(job.token));
    this.backend.remote("listener").resume();
    for (const role of ["peer", "listener"]) await this.backend.remote(role).request("close");
    await this.close();
  }

  /** What the states after each step omit. */
  async details(): Promise<unknown> {
    const details = [];
    for (const { queue, lists } of Object.values(this.#sites)) {
      for (const id of Object.values(lists).flat()) {
        const job = await queue.getJob(id);
        const { deduplicationId } = job ?? {};
        details.push({
          id,
          logs: await queue.getJobLogs(id),
          dependencies: await job?.getDependencies(),
          owner: deduplicationId && (await queue.getDeduplicationJobId(deduplicationId)),
        });
      }
    }
    return this.normalizer.normalize(details);
  }

  /** Checks the listeners that have fallen behind, and then deletes the queues. */
  async finish(): Promise<unknown> {
    const { queue, listener, lists } = this.#sites.a;
    const remote = this.backend.remote("listener");
    remote.resume();
    const lastEventId = listener.marks.get("start") ?? "";
    const resumed = this.#track(new Listener(queue.name, this.#options({ lastEventId })));
    const mark = await this.#catchUp(this.#sites.a, resumed);
    const blocked = await waitFor("the blocked listener has caught up", async () => {
      const seen = await remote.request<QueueEvent[]>("recorded", queue.name);
      return JSON.stringify(seen.at(-1)).includes(mark) && seen;
    });
    queue.setMaxListeners(0);
    const result = {
      resumedListener: this.#arrange(resumed.seen),
      blockedListener: this.#arrange(
        blocked
          .filter(([event]) => event !== "mark")
          .map(([event, payload]) => [event, event === "drained" ? {} : payload]),
      ),
      waitUntilFinished: await Promise.all(
        [...(lists["completed"] ?? []), ...(lists["failed"] ?? [])].map((id) =>
          settle(async () => (await queue.getJob(id))?.waitUntilFinished(listener)),
        ),
      ),
      obliterate: [] as unknown[],
    };
    for (const { queue } of Object.values(this.#sites)) {
      for (const force of [false, true]) {
        result.obliterate.push(await settle(() => queue.obliterate({ force })));
      }
      // Redis leaves a parent whose children are in another queue.
      result.obliterate.push(
        await queue.getJobCounts(...LISTS),
        await queue.getJobSchedulersCount(),
      );
    }
    // BullMQ never calls these two methods, but an application can.
    queue.getBackend().once("close", Boolean);
    queue.getBackend().removeListener("close", Boolean);
    await this.backend.remote("peer").request("close");
    await remote.request("close");
    return this.normalizer.normalize(result);
  }

  async close(): Promise<void> {
    await Promise.all(
      this.#resources.map((one) => (one instanceof Worker ? one.close(true) : one.close())),
    );
  }

  async #perform(step: Step, site: Site): Promise<unknown> {
    switch (step.kind) {
      case "awaited":
      case "otherProcess": {
        const results = [];
        for (const call of step.calls) {
          const run = await this.#prepare(call, site, step.kind === "otherProcess");
          nextMillisecond();
          results.push(this.normalizer.normalize(await run()));
        }
        return results;
      }
      case "unawaited":
        return this.#callWithoutWaiting(step.calls, site);
      case "race": {
        const runs = [true, false].map((isRemote) => this.#prepare(step.call, site, isRemote));
        const results = await Promise.all((await Promise.all(runs)).map((run) => run()));
        return sorted(results.map((result) => this.normalizer.normalize(result)));
      }
      case "work":
        return this.backend.whileWorking(() => this.#work(step, site));
      case "due": {
        const changed = await (await this.#prepare([step.job, "changeDelay", 1], site))();
        // Redis moves a due job only when a worker fetches, so there is no condition to wait for.
        await sleep(DUE_MS);
        if (this.backend.mesh !== undefined && changed === undefined) {
          const id = this.#resolve(step.job, site) as string;
          await waitFor(
            "the job is due",
            async () => (await site.queue.getJobState(id)) !== "delayed",
          );
        }
        const fetch: Call = ["worker", "getNextJob", "$token", { block: false }];
        // A worker that knows of a rate limit would not contact Redis.
        const worker = this.#worker(site.queue.name, this.program.workerOptions);
        return [changed, await (await this.#prepare(fetch, { ...site, worker }))()];
      }
      case "blockListener":
        this.backend.remote("listener").suspend();
        return undefined;
      case "episode": {
        const app = new Application(`${this.name}-${++this.#serial}`, this.backend.connection);
        this.#resources.push(app);
        return runEpisode(step.episode, app, this.backend);
      }
    }
  }

  async #callWithoutWaiting(calls: readonly Call[], site: Site): Promise<unknown[]> {
    const runs = await Promise.all(calls.map((call) => this.#prepare(call, site)));
    const results = [];
    for (const [index, run] of runs.entries()) {
      nextMillisecond();
      results.push(run());
      if (this.awaitsEveryCall) await results.at(-1);
      // BullMQ's methods take different numbers of microtasks to reach the backend. This lets a call get there
      // before the next one, but no response can arrive in between.
      const isRepeatedAdd = calls[index]?.[1] === "add" && calls[index + 1]?.[1] === "add";
      if (!isRepeatedAdd) await new Promise((resolve) => process.nextTick(resolve));
    }
    return Promise.all(results);
  }

  /** Looks up the receiver and the placeholders. The returned function makes the call and never rejects. */
  async #prepare(call: Call, site: Site, isRemote = false): Promise<() => Promise<unknown>> {
    const [on, method, ...templates] = call;
    const { queue, worker, events, held } = site;
    const heldJob = on.startsWith("$held")
      ? held[Number(on.split("/")[1]) % held.length]
      : undefined;
    const token = heldJob?.token ?? `token-${++this.#serial}`;
    const args = JSON.parse(JSON.stringify(templates), (_, value: unknown) =>
      value === "$token" ? token : this.#resolve(value, site),
    ) as unknown[];
    const receivers: Record<string, object> = { queue, worker, events, flows: this.#flows };
    const receiver = on.startsWith("$held")
      ? heldJob
      : (receivers[on] ?? (await queue.getJob(this.#resolve(on, site) as string)));
    if (receiver === undefined) return () => Promise.resolve("no such job");
    const options = { ...this.program.queueOptions, ...this.#prefix };
    return () =>
      settle(async () => {
        const result: unknown = await (isRemote
          ? this.backend.remote("peer").request("call", queue.name, options, method, ...args)
          : Reflect.apply(Reflect.get(receiver, method) as () => unknown, receiver, args));
        if (method === "getNextJob" && result !== undefined) held.push(result as TestJob);
        if (heldJob && RELEASING_METHODS.test(method) && result !== false) {
          held.splice(held.indexOf(heldJob), 1);
        }
        return stableResult(method, result);
      });
  }

  #resolve(value: unknown, { queue, lists }: Site): unknown {
    if (typeof value !== "string" || !value.startsWith("$")) return value;
    const [name = "", position] = value.slice(1).split("/");
    if (name === "a" || name === "b") return this.#sites[name].queue.name;
    if (name === "key") return queue.qualifiedName;
    if (position === undefined) return this.normalizer.epochMs + parseFloat(name) * HOUR_MS;
    const ids = lists[name]?.length ? lists[name] : Object.values(lists).flat();
    return ids[Number(position) % ids.length] ?? "missing";
  }

  /** Returns the jobs that the worker started and its events, in order. */
  async #work(
    { options, pausesFirst }: Step & { kind: "work" },
    { queue }: Site,
  ): Promise<unknown> {
    const log: unknown[] = [];
    const note = (...entry: unknown[]) => log.push(this.normalizer.normalize(entry));
    const heldCount = await queue.getActiveCount();
    const worker = this.#worker(queue.name, options, (job) => followPlan(job, queue));
    // The processor cannot wait instead: BullMQ does not call it for a parent that a child has failed.
    worker.on("active", nextMillisecond);
    worker.on("active", (job) => note("active", job));
    worker.on("completed", (job, result) => note("completed", job.id, result));
    worker.on("failed", (job, error) => note("failed", job?.id, error.message));
    const running = worker.run();
    await waitFor("the worker has nothing to do", async () => {
      const logged = log.length;
      if ((await queue.getActiveCount()) > heldCount) return false;
      const max = (await queue.getGlobalRateLimit())?.max ?? worker.opts.limiter?.max;
      const isBlocked =
        (await queue.isPaused()) ||
        (await queue.isMaxed()) ||
        (max !== undefined && (await queue.getRateLimitTtl(max)) > 0);
      const { active, waiting, prioritized } = await queue.getJobCounts();
      const isEmpty = waiting === 0 && prioritized === 0;
      return (isBlocked || isEmpty) && active === heldCount && log.length === logged;
    });
    if (pausesFirst) await worker.pause();
    await worker.close();
    await running;
    return log;
  }

  async #observe(result: unknown): Promise<unknown> {
    const observation: Record<string, unknown> = { result: this.normalizer.normalize(result) };
    for (const key of QUEUES) {
      const site = this.#sites[key];
      const { queue, listener } = site;
      await this.#catchUp(site, listener);
      const events = this.#arrange(listener.seen.slice(listener.reported));
      listener.reported = listener.seen.length;
      const [counts, meta, schedulers, ...jobs] = await Promise.all([
        queue.getJobCounts(),
        queue.getMeta(),
        queue.getJobSchedulers(),
        ...STATES.map((state) => queue.getJobs(state, 0, -1, true)),
      ]);
      const label = ({ id = "" }: TestJob) => this.normalizer.text(id);
      jobs.at(-1)?.sort((one, other) => label(one).localeCompare(label(other)));
      site.lists = Object.fromEntries(
        STATES.map((state, index) => [state, jobs[index]?.map(({ id = "" }) => id) ?? []]),
      );
      const byId = Object.fromEntries(jobs.flat().map((job) => [job.id ?? "", job]));
      // Without this field, Redis stores the default as a side effect of the first event.
      meta.maxLenEvents ??= 10_000;
      const delays = [
        ...(site.lists["delayed"] ?? []),
        ...(site.lists["waiting-children"] ?? []),
      ].map((id) => ({ delay: byId[id]?.delay, repeatJobKey: byId[id]?.repeatJobKey }));
      const state = { lists: site.lists, counts, byId, delays, meta, schedulers };
      observation[key] = { state: this.normalizer.normalize(state), events };
    }
    return {
      ...observation,
      errors: this.normalizer.normalize({ errors: this.#errors.splice(0) }),
    };
  }

  #arrange(events: readonly QueueEvent[]): unknown {
    const { normalizer } = this;
    return normalizer.normalize(arrangeEvents(normalizer.normalize(events) as QueueEvent[]));
  }

  async #catchUp({ marks }: Site, listener: Listener): Promise<string> {
    const text = `mark-${++this.#serial}`;
    const arrived = new Promise<void>((resolve) => {
      const check = () => {
        if (!listener.marks.has(text)) return;
        listener.removeListener("mark", check);
        resolve();
      };
      listener.addListener("mark", check);
    });
    await Promise.all([marks.publishEvent({ eventName: "mark", text }, 5_000), arrived]);
    return text;
  }

  #open(name: string): Site {
    const { queueOptions, workerOptions } = this.program;
    return {
      queue: this.#track(new Queue(name, this.#options(queueOptions))),
      worker: this.#worker(name, workerOptions),
      marks: this.#track(new QueueEventsProducer(name, this.#options({ actsAsWorker: true }))),
      events: this.#track(new QueueEventsProducer(name, this.#options())),
      listener: this.#track(new Listener(name, this.#options())),
      held: [],
      lists: {},
    };
  }

  #worker(name: string, options: object, processor?: (job: TestJob) => Promise<unknown>) {
    // `pause` and `close` can wait for as long as `maximumRateLimitDelay`.
    const fixed = { autorun: false, lockDuration: HOUR_MS, maximumRateLimitDelay: 20 };
    const all = this.#options({ ...options, ...fixed, settings: { backoffStrategy } });
    return this.#track<TestWorker>(new Worker(name, processor ?? null, all));
  }

  #options(options: object = {}) {
    return { ...options, ...this.#prefix, connection: this.backend.connection };
  }

  #track<T extends NodeJS.EventEmitter & { close(): Promise<void> }>(object: T): T {
    object.on("error", ({ message }: Error) => this.#errors.push(message));
    this.#resources.push(object);
    return object;
  }
}

/** Resolves to the call's result, or to its error's message. */
export function settle(call: () => Promise<unknown>): Promise<unknown> {
  return call().catch((error: unknown) => ({ rejected: (error as Error).message }));
}
