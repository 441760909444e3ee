// The defaults that workers declare for their types. Those of connected workers come first, the newest process
// before older ones. The log keeps the latest for each queue, for the time in which a type has no worker.
import { isDeepStrictEqual } from "node:util";
import { QueueError } from "../../../contract/errors.js";
import { DEFAULT_QUEUE } from "../../../contract/input/identifiers.js";
import type { TypeDefaults } from "../../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../../gen/mesh/v1/task_service.js";
import type { WorkerHello } from "../../../gen/mesh/v1/worker_service.js";
import type { TypeRecorder } from "./type-recorder.js";

/** How many queues' defaults the log keeps for one type. */
const MAX_RECORDED_QUEUES = 16;

/** The connected workers that declare the same defaults. */
interface Declaration {
  readonly defaults: TypeDefaults;
  readonly workerIds: Set<string>;
  newestStartMs: number;
}

/** What the declarations of one type amount to. */
interface Summary {
  /** The defaults in the queues that have their own. */
  readonly byQueue: ReadonlyMap<string, TypeDefaults>;
  /** The defaults in all other queues. */
  readonly latest: TypeDefaults | undefined;
  /** The candidates for a submission without a queue. */
  readonly routes: readonly string[];
  /** The queues in which some workers declare the type. */
  readonly claims: ReadonlySet<string>;
}

type Recorded = Pick<TypeRecorder, "defaultsOf" | "recordDefaults">;

export class TypeDeclarations {
  readonly #recorded: Recorded | undefined;
  /** By type, and then by the defaults as JSON. */
  readonly #connected = new Map<string, Map<string, Declaration>>();
  readonly #summaries = new Map<string, Summary>();

  constructor(recorded: Recorded | undefined) {
    this.#recorded = recorded;
  }

  /** @returns whether `foreignQueuesOf` may have changed for other workers */
  attach({ nodeId, defaults, startedAtMs }: WorkerHello): boolean {
    return this.#change(defaults?.items, (declaration) => {
      declaration.workerIds.add(nodeId);
      declaration.newestStartMs = Math.max(declaration.newestStartMs, startedAtMs);
    });
  }

  /** @returns as `attach` */
  detach({ nodeId, defaults }: WorkerHello): boolean {
    return this.#change(defaults?.items, ({ workerIds }) => workerIds.delete(nodeId));
  }

  /**
   * By type, the queues that a worker leaves to others. If two applications declare the same name in different
   * queues, each has its own task. A worker that names its queues takes all of their tasks.
   */
  foreignQueuesOf({ queues, defaults }: WorkerHello): Map<string, string[]> | undefined {
    if (queues.length > 0) return undefined;
    const foreign = new Map<string, string[]>();
    for (const own of defaults?.items ?? []) {
      const claims = [...(this.#summaryOf(own.type)?.claims ?? [])];
      const others = claims.filter((queue) => queue !== queueOf(own));
      if (others.length > 0) foreign.set(own.type, others);
    }
    return foreign.size > 0 ? foreign : undefined;
  }

  /**
   * Fills in the options that a submission omits.
   * @throws QueueError "invalid_field" if it has no queue, and the workers declare several
   */
  withDefaults(request: SubmitTaskRequest): SubmitTaskRequest {
    const summary = this.#summaryOf(request.type);
    if (summary === undefined) return request;
    const queue = request.queue || routeOf(request, summary.routes);
    const defaults = summary.byQueue.get(queue) ?? summary.latest;
    if (defaults === undefined) return request;
    return {
      ...request,
      queue,
      priority: request.priority ?? defaults.priority,
      maxAttempts: request.maxAttempts ?? defaults.maxAttempts,
      backoff: request.backoff ?? defaults.backoff,
      timeoutMs: request.timeoutMs ?? defaults.timeoutMs,
      requires: request.requires.length > 0 ? request.requires : defaults.requires,
      deadlineMs: request.deadlineMs ?? defaults.deadlineMs,
      // A parent finds its child by ID, unless it has set a key itself.
      uniqueKey: request.uniqueKey || (request.parent === "" ? defaults.uniqueKey : ""),
      keyScope: request.keyScope ?? defaults.keyScope,
      concurrencyKey: request.concurrencyKey ?? defaults.concurrencyKey,
      retention: request.retention ?? defaults.retention,
      metadata: Object.keys(request.metadata).length > 0 ? request.metadata : defaults.metadata,
    };
  }

  #change(items: readonly TypeDefaults[] = [], update: (one: Declaration) => void): boolean {
    let haveClaimsChanged = false;
    for (const defaults of items) {
      const { type } = defaults;
      const claimsBefore = [...(this.#summaryOf(type)?.claims ?? [])].sort().join();
      const declarations = this.#connected.get(type) ?? new Map<string, Declaration>();
      const key = JSON.stringify(defaults);
      const declaration = declarations.get(key) ?? {
        defaults,
        workerIds: new Set(),
        newestStartMs: 0,
      };
      // Recorded before a worker leaves too, because the mesh version may have prevented it until now.
      this.#record(type);
      update(declaration);
      if (declaration.workerIds.size > 0) declarations.set(key, declaration);
      else declarations.delete(key);
      if (declarations.size > 0) this.#connected.set(type, declarations);
      else this.#connected.delete(type);
      this.#record(type);
      this.#summaries.delete(type);
      haveClaimsChanged ||=
        claimsBefore !== [...(this.#summaryOf(type)?.claims ?? [])].sort().join();
    }
    return haveClaimsChanged;
  }

  #record(type: string): void {
    const recorded = this.#recorded?.defaultsOf(type) ?? [];
    const byPlace = new Map<string, TypeDefaults>();
    for (const defaults of [...recorded, ...this.#connectedOf(type)]) {
      const place = [queueOf(defaults), ...defaults.within].join();
      byPlace.delete(place);
      byPlace.set(place, defaults);
    }
    const items = [...byPlace.values()].slice(-MAX_RECORDED_QUEUES);
    if (!isDeepStrictEqual(items, recorded)) this.#recorded?.recordDefaults(type, items);
  }

  /** Oldest first. */
  #connectedOf(type: string): TypeDefaults[] {
    return [...(this.#connected.get(type)?.values() ?? [])]
      .sort((a, b) => a.newestStartMs - b.newestStartMs)
      .map(({ defaults }) => defaults);
  }

  #summaryOf(type: string): Summary | undefined {
    let summary = this.#summaries.get(type);
    if (summary !== undefined) return summary;
    const recorded = this.#recorded?.defaultsOf(type) ?? [];
    if (recorded.length === 0 && !this.#connected.has(type)) return undefined;
    summary = summarize(recorded, this.#connectedOf(type));
    this.#summaries.set(type, summary);
    return summary;
  }
}

function summarize(recorded: readonly TypeDefaults[], connected: readonly TypeDefaults[]): Summary {
  const isGeneral = ({ within }: TypeDefaults): boolean => within.length === 0;
  // A declaration for the default queue ends with its workers, so that a deploy can give the type its own.
  const lasting = recorded.filter((one) => queueOf(one) !== DEFAULT_QUEUE || !isGeneral(one));
  const byQueue = new Map<string, TypeDefaults>();
  const claims = new Set<string>();
  for (const defaults of [...lasting, ...connected]) {
    const own = queueOf(defaults);
    for (const queue of isGeneral(defaults) ? [own] : defaults.within) byQueue.set(queue, defaults);
    if (isGeneral(defaults) || defaults.within.includes(own)) claims.add(own);
  }
  // A worker with a scoped token must not attract other callers' tasks, or set their options.
  const latest = [...recorded, ...connected].findLast(isGeneral);
  const routes = [
    ...new Set([...connected, ...(latest ? [latest] : [])].filter(isGeneral).map(queueOf)),
  ];
  return { byQueue, latest, routes, claims };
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
  const message = `queue is required, because workers declare the type ${JSON.stringify(type)} in several: ${routes.join(", ")}`;
  throw new QueueError("invalid_field", message, { field: "queue" });
}
