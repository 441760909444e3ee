// The defaults that workers declare for their types. Those of connected workers come first, the newest process
// before older ones. The log keeps the latest for each queue, for the time in which a type has no worker.
import { isDeepStrictEqual } from "node:util";
import { QueueError } from "../../../contract/errors.js";
import { DEFAULT_QUEUE } from "../../../contract/input/identifiers.js";
import { TypeDefaults } from "../../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../../gen/mesh/v1/task_service.js";
import type { WorkerHello } from "../../../gen/mesh/v1/worker_service.js";
import type { AttachedWorker } from "../scheduler/worker-directory.js";
import { AlertHomes } from "./alert-homes.js";
import type { TypeRecorder } from "./type-recorder.js";

/** How many queues' defaults the log keeps for one type. */
const MAX_RECORDED_QUEUES = 16;

/** The connected workers that declare the same defaults and serve the same queues. */
interface Declaration {
  readonly defaults: TypeDefaults;
  readonly servedQueues: readonly string[];
  readonly workerIds: Set<string>;
  newestStartMs: number;
}

/** What the declarations of one type amount to. */
interface Summary {
  /** The declaration of each queue that has its own. */
  readonly byQueue: ReadonlyMap<string, TypeDefaults>;
  /** The defaults in all other queues. */
  readonly latest: TypeDefaults | undefined;
  /** The candidates for a submission without a queue. */
  readonly routes: readonly string[];
  /** The declarations that make a queue their application's own. */
  readonly claims: readonly TypeDefaults[];
}

type Worker = Pick<AttachedWorker, "hello" | "foreignQueues">;

export interface TypeDeclarationsParts {
  readonly recorded: Pick<TypeRecorder, "defaultsOf" | "recordDefaults"> | undefined;
  readonly workers: { all(): Iterable<Worker> };
  /** Called when the workers' `foreignQueues` may have changed. */
  readonly onChange: () => void;
}

export class TypeDeclarations {
  readonly #parts: TypeDeclarationsParts;
  /** By type, and then by the declaration as JSON. */
  readonly #connected = new Map<string, Map<string, Declaration>>();
  readonly #summaries = new Map<string, Summary>();
  readonly #alertHomes: AlertHomes;

  constructor(parts: TypeDeclarationsParts) {
    this.#parts = parts;
    this.#alertHomes = new AlertHomes(
      () => Array.from(parts.workers.all(), ({ hello }) => hello),
      () => this.#divideQueues(parts.workers.all()),
    );
  }

  /** @param previous the worker's earlier hello, if it has stayed connected */
  attach(worker: Worker, previous: WorkerHello | undefined): void {
    const { hello } = worker;
    const declared = (one?: WorkerHello): unknown => one && [one.defaults, one.queues, one.types];
    if (isDeepStrictEqual(declared(previous), declared(hello))) return;
    this.#alertHomes.attach(hello);
    if (previous !== undefined) this.detach(previous);
    this.#update(hello, (declaration) => {
      declaration.workerIds.add(hello.nodeId);
      declaration.newestStartMs = Math.max(declaration.newestStartMs, hello.startedAtMs);
    });
    this.#divideQueues([worker]);
  }

  detach(hello: WorkerHello): void {
    this.#update(hello, ({ workerIds }) => workerIds.delete(hello.nodeId));
  }

  /** Reserves a queue for the application that has submitted to it, whose workers may not have started yet. */
  claim({ type, queue }: SubmitTaskRequest): void {
    if (queue === DEFAULT_QUEUE || this.#summaryOf(type)?.byQueue.has(queue) === true) return;
    const { recorded } = this.#parts;
    const others = recorded?.defaultsOf(type) ?? [];
    const claim = { ...TypeDefaults.decode(new Uint8Array()), type, queue, fromClient: true };
    const items = this.#current(type, [claim, ...others]);
    if (!items.includes(claim) || items.length > MAX_RECORDED_QUEUES) return;
    recorded?.recordDefaults(type, items);
    this.#summaries.delete(type);
    this.#divideQueues(this.#parts.workers.all());
  }

  /**
   * Fills in the options that a submission omits.
   * @throws QueueError "invalid_field" if it has no queue, and the workers declare several
   */
  withDefaults(request: SubmitTaskRequest): SubmitTaskRequest {
    const summary = this.#summaryOf(request.type);
    if (summary === undefined) return request;
    const queue = request.queue || routeOf(request, summary.routes);
    const own = summary.byQueue.get(queue);
    const isOnlyClients = own === undefined ? request.declaresQueue : own.fromClient;
    const defaults = isOnlyClients ? withoutQueue(summary) : (own ?? summary.latest);
    if (defaults === undefined) return request;
    const isDebounced = request.debounce !== undefined;
    return {
      ...request,
      queue,
      priority: request.priority ?? defaults.priority,
      maxAttempts: request.maxAttempts ?? defaults.maxAttempts,
      backoff: request.backoff ?? defaults.backoff,
      timeoutMs: request.timeoutMs ?? defaults.timeoutMs,
      requires: request.requires.length > 0 ? request.requires : defaults.requires,
      deadlineMs: request.deadlineMs ?? (isDebounced ? undefined : defaults.deadlineMs),
      // A parent finds its child by ID, unless it has set a key itself.
      uniqueKey:
        request.uniqueKey || (request.parent === "" && !isDebounced ? defaults.uniqueKey : ""),
      keyScope: request.keyScope ?? defaults.keyScope,
      concurrencyKey: request.concurrencyKey ?? defaults.concurrencyKey,
      uses: request.uses ?? defaults.uses,
      retention: request.retention ?? defaults.retention,
      metadata: Object.keys(request.metadata).length > 0 ? request.metadata : defaults.metadata,
      // A worker with a scoped token may not submit into other queues by declaring an alert.
      onDead:
        request.onDead ?? (defaults.onDead && { ...defaults.onDead, within: defaults.within }),
      onParentFailure: request.onParentFailure ?? defaults.onParentFailure,
    };
  }

  /** Gives an alert without a queue that of its task, if the task's application runs it there. */
  routeAlert(onDead: TypeDefaults, taskQueue: string): TypeDefaults {
    if (onDead.queue !== "" || taskQueue === "" || taskQueue === DEFAULT_QUEUE) return onDead;
    const isOwn =
      this.#alertHomes.of(onDead.type).has(taskQueue) ||
      this.#summaryOf(onDead.type)?.byQueue.get(taskQueue)?.queue === taskQueue;
    // The queue is not the submitter's declaration, which the log would keep.
    return isOwn ? { ...onDead, queue: taskQueue, fromClient: undefined } : onDead;
  }

  #update({ defaults, queues }: WorkerHello, change: (one: Declaration) => void): void {
    const claimsOf = (type: string): string[] =>
      (this.#summaryOf(type)?.claims ?? [])
        .map((one) => `${queueOf(one)} ${one.fromClient}`)
        .sort();
    let haveClaimsChanged = false;
    for (const item of defaults?.items ?? []) {
      const { type } = item;
      const claims = claimsOf(type);
      const declarations = this.#connected.get(type) ?? new Map<string, Declaration>();
      const key = JSON.stringify([item, queues]);
      const declaration = declarations.get(key) ?? {
        defaults: item,
        servedQueues: queues,
        workerIds: new Set(),
        newestStartMs: 0,
      };
      change(declaration);
      if (declaration.workerIds.size > 0) declarations.set(key, declaration);
      else declarations.delete(key);
      if (declarations.size > 0) this.#connected.set(type, declarations);
      else this.#connected.delete(type);
      this.#record(type);
      this.#summaries.delete(type);
      haveClaimsChanged ||= !isDeepStrictEqual(claims, claimsOf(type));
    }
    if (haveClaimsChanged) this.#divideQueues(this.#parts.workers.all());
  }

  /**
   * If two applications declare the same name in different queues, each has its own task. A worker that names its
   * queues takes all of their tasks, and one that declares no queue also those of any client.
   */
  #divideQueues(workers: Iterable<Worker>): void {
    for (const worker of workers) {
      const { queues, defaults } = worker.hello;
      const foreign = new Map(queues.length > 0 ? [] : this.#alertHomes.foreignTo(worker.hello));
      for (const own of queues.length > 0 ? [] : (defaults?.items ?? [])) {
        const queue = queueOf(own);
        const others = (this.#summaryOf(own.type)?.claims ?? [])
          .filter((one) => queueOf(one) !== queue && !(one.fromClient && queue === DEFAULT_QUEUE))
          .map(queueOf);
        if (others.length > 0) foreign.set(own.type, [...others, ...(foreign.get(own.type) ?? [])]);
      }
      worker.foreignQueues = foreign.size > 0 ? foreign : undefined;
    }
    this.#parts.onChange();
  }

  #record(type: string): void {
    const { recorded } = this.#parts;
    const before = recorded?.defaultsOf(type) ?? [];
    const items = this.#current(type, before).slice(-MAX_RECORDED_QUEUES);
    if (!isDeepStrictEqual(items, before)) recorded?.recordDefaults(type, items);
  }

  /**
   * The latest declaration for each queue, oldest first. A worker also replaces those of the queues that it names,
   * which is how a deploy moves a type.
   */
  #current(type: string, recorded: readonly TypeDefaults[]): TypeDefaults[] {
    const placeOf = (one: TypeDefaults): string => [queueOf(one), ...one.within].join();
    const byPlace = new Map(recorded.map((one) => [placeOf(one), one]));
    const connected = [...(this.#connected.get(type)?.values() ?? [])];
    for (const { defaults, servedQueues } of connected.sort(
      (a, b) => a.newestStartMs - b.newestStartMs,
    )) {
      for (const place of [placeOf(defaults), ...(isGeneral(defaults) ? servedQueues : [])])
        byPlace.delete(place);
      byPlace.set(placeOf(defaults), defaults);
    }
    return [...byPlace.values()];
  }

  #summaryOf(type: string): Summary | undefined {
    let summary = this.#summaries.get(type);
    if (summary !== undefined) return summary;
    const recorded = this.#parts.recorded?.defaultsOf(type) ?? [];
    if (recorded.length === 0 && !this.#connected.has(type)) return undefined;
    // A declaration for the default queue ends with its workers, so that a deploy can give the type its own.
    const lasting = recorded.filter((one) => queueOf(one) !== DEFAULT_QUEUE || !isGeneral(one));
    summary = summarize(this.#current(type, lasting), this.#current(type, recorded));
    this.#summaries.set(type, summary);
    return summary;
  }
}

function summarize(inEffect: readonly TypeDefaults[], all: readonly TypeDefaults[]): Summary {
  // A client, or a worker with a scoped token, must not attract other callers' tasks or set their options.
  const speaksForAll = (one: TypeDefaults): boolean => isGeneral(one) && one.fromClient !== true;
  const latest = all.findLast(speaksForAll);
  const queuesOf = (one: TypeDefaults): string[] => (isGeneral(one) ? [queueOf(one)] : one.within);
  return {
    byQueue: new Map(
      inEffect.flatMap((one) => queuesOf(one).map((queue) => [queue, one] as const)),
    ),
    latest,
    routes: [
      ...new Set([...inEffect.filter(speaksForAll), ...(latest ? [latest] : [])].map(queueOf)),
    ],
    claims: inEffect.filter((one) => queuesOf(one).includes(queueOf(one))),
  };
}

/** The defaults of the workers that declare no queue, which are the ones that run a client's own queue. */
function withoutQueue({ byQueue, latest }: Summary): TypeDefaults | undefined {
  return latest && queueOf(latest) === DEFAULT_QUEUE ? latest : byQueue.get(DEFAULT_QUEUE);
}

function isGeneral({ within }: TypeDefaults): boolean {
  return within.length === 0;
}

function queueOf({ queue }: TypeDefaults): string {
  return queue || DEFAULT_QUEUE;
}

function routeOf(
  { type, acceptsUnknownType }: SubmitTaskRequest,
  routes: readonly string[],
): string {
  // The submitter's own definition has no queue.
  if (acceptsUnknownType === true || routes.includes(DEFAULT_QUEUE)) return DEFAULT_QUEUE;
  if (routes.length <= 1) return routes[0] ?? DEFAULT_QUEUE;
  const message = `queue is required, because workers declare the type ${JSON.stringify(type)} in several: ${routes.join(", ")}. If it has moved, start a worker whose queues list the old one too`;
  throw new QueueError("invalid_field", message, { field: "queue" });
}
