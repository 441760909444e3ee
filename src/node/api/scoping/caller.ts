// A caller with scoped access. Tasks in other queues appear not to exist. Naming such a queue explicitly is
// rejected with an explanation.
import { createHash } from "node:crypto";
import { HIDDEN_PAYLOAD, type QueueScope } from "../../../security/access/grants.js";
import { visibleMessage } from "../../../security/access/visibility.js";
import type { Operation } from "../../../gen/mesh/v1/operation.js";
import type { Task, TypeDefaults } from "../../../gen/mesh/v1/task.js";
import { TaskFilter } from "../../../gen/mesh/v1/task_selection.js";
import type { SubmitTaskRequest } from "../../../gen/mesh/v1/task_service.js";
import type { Writer } from "../../../gen/mesh/v1/writer.js";
import { DEFAULT_QUEUE, isOperationId } from "../../../contract/input/identifiers.js";
import { QueueError, queueForbidden, taskNotFound } from "../../../contract/errors.js";
import type { CallerScope } from "../server/caller-scope.js";
import type {
  NamesWith,
  RequestOf,
  ResponseOf,
  RPCS,
  UnaryName,
} from "../../../contract/operations.js";

/** @throws QueueError "not_found", "redis_unavailable" */
export type FindTask = (id: string) => Promise<Pick<Task, "queue">>;

/** Calls a unary RPC of the same service without scoping. */
export type CallOperation = <Name extends UnaryName>(
  name: Name,
  request: RequestOf<Name>,
) => Promise<ResponseOf<Name>>;

/**
 * A rule for each operation whose scope is "custom". A unary rule runs in place of the handler. A
 * stream rule returns the visible part of a message, if any.
 */
export type ScopeRules = {
  readonly [Name in NamesWith<typeof RPCS, { scope: "custom" }>]: Name extends UnaryName
    ? (
        request: RequestOf<Name>,
        caller: ScopedCaller,
        callOperation: CallOperation,
      ) => Promise<ResponseOf<Name>>
    : (message: ResponseOf<Name>, caller: ScopedCaller) => ResponseOf<Name> | undefined;
};

const EMPTY_FILTER = TaskFilter.decode(new Uint8Array());

export class ScopedCaller {
  readonly #scope: CallerScope;
  readonly #findTask: FindTask;
  /** Tasks in the response that this call created. */
  readonly #ownTasks = new WeakSet<object>();
  readonly #hiddenById = new Map<string, Promise<boolean>>();

  constructor(scope: CallerScope, findTask: FindTask) {
    this.#scope = scope;
    this.#findTask = findTask;
  }

  /** The caller's queues, or undefined if it can access all. */
  get queues(): readonly string[] | undefined {
    const { queues } = this.#scope;
    return queues === "all" ? undefined : [...queues];
  }

  get scope(): QueueScope {
    return this.#scope.queues;
  }

  canAccess(queue: string): boolean {
    return includesQueue(this.#scope.queues, queue);
  }

  /** @throws QueueError "forbidden" */
  requireQueue(queue: string, field = "queue"): void {
    if (this.canAccess(queue)) return;
    const name = queue === "" ? DEFAULT_QUEUE : queue;
    throw queueForbidden(`queue "${name}"`, this.queues ?? [], field);
  }

  /** @throws QueueError "forbidden" */
  requireLimit(name: string, field: string): void {
    requireLimitIn(this.#scope.queues, name, field);
  }

  /**
   * Names the queue of a task that has none, so that the type's defaults cannot move it out of the scope. The leader
   * checks the queue of its alert.
   * @throws QueueError "forbidden"
   */
  inOwnQueue(task: SubmitTaskRequest, field?: string): SubmitTaskRequest {
    this.requireQueue(task.queue, field);
    requireUsesIn(this.#scope.queues, task);
    const { queues } = this;
    if (queues === undefined) return task;
    const onDead = task.onDead && { ...task.onDead, within: [...queues] };
    return { ...task, queue: task.queue || DEFAULT_QUEUE, onDead };
  }

  /** @throws QueueError "not_found", also for a task in another queue */
  async requireTask(id: string): Promise<void> {
    if (this.#scope.queues === "all") return;
    const { queue } = await this.#findTask(id);
    if (!this.canAccess(queue)) throw taskNotFound(id);
  }

  /** @throws QueueError "not_found", or "forbidden" if the caller may not read the task's payloads */
  async requirePayload(id: string, subject: string): Promise<void> {
    if (await this.canReadTaskPayloads(id)) return;
    throw new QueueError("forbidden", `reading task ${subject} requires the operate role`);
  }

  /** Whether the caller may read the task's payloads. @throws QueueError "not_found" */
  async canReadTaskPayloads(id: string): Promise<boolean> {
    const { queue } = await this.#findTask(id);
    if (!this.canAccess(queue)) throw taskNotFound(id);
    return this.canReadPayloads(queue);
  }

  /** Whether a task with this ID exists outside the caller's queues. */
  isHidden(id: string): Promise<boolean> {
    const isHidden = this.#hiddenById.get(id) ?? this.#lookUpHidden(id);
    this.#hiddenById.set(id, isHidden);
    return isHidden;
  }

  async #lookUpHidden(id: string): Promise<boolean> {
    try {
      return !this.canAccess((await this.#findTask(id)).queue);
    } catch (error) {
      if (error instanceof QueueError && error.code === "not_found") return false;
      throw error;
    }
  }

  /**
   * Restricts a filter to the caller's queues. Undefined if none of them match.
   * @throws QueueError "forbidden" for a text search, which would cover hidden payloads
   */
  filter(requested: TaskFilter | undefined, queue = ""): TaskFilter | undefined {
    const filter = requested ?? EMPTY_FILTER;
    if (filter.text !== "" && this.#scope.payloads !== "all") {
      const message = "text search covers task data, so it requires the operate role";
      throw new QueueError("forbidden", message, { field: "q" });
    }
    const namedQueues = [...filter.queues, queue].filter((name) => name !== "");
    const queues =
      namedQueues.length === 0
        ? (this.queues ?? [])
        : namedQueues.filter((one) => this.canAccess(one));
    const matchesNothing =
      queues.length === 0 && (namedQueues.length > 0 || this.queues !== undefined);
    return matchesNothing ? undefined : { ...filter, queues: [...queues] };
  }

  /** Restricts the request's `within` to the caller's queues. */
  restrict<T extends { readonly within?: { queues: string[] } | undefined }>(request: T): T {
    const queues = (request.within?.queues ?? this.queues)?.filter((one) => this.canAccess(one));
    return { ...request, within: queues && { queues } };
  }

  /** Keeps the request from using the reserve of an attempt in another queue. */
  restrictWriter<T extends { readonly writer?: Writer | undefined }>(request: T): T {
    const { writer } = request;
    return writer === undefined ? request : { ...request, writer: this.restrict(writer) };
  }

  /** Whether the caller may read the data and results of the queue's tasks. */
  canReadPayloads(queue: string): boolean {
    return includesQueue(this.#scope.payloads, queue);
  }

  /**
   * Scopes the request's operation ID to the caller's queues. Otherwise, reusing another caller's ID would
   * return that caller's response.
   */
  scopeOperationId<T extends { readonly operation?: Operation | undefined }>(request: T): T {
    const { queues } = this;
    const { operation } = request;
    if (queues === undefined || operation === undefined) return request;
    // Leave an invalid ID for the usual validation to reject.
    if (!isOperationId(operation.id)) return request;
    const scopedId = JSON.stringify([operation.id, queues.toSorted()]);
    const id = createHash("sha256").update(scopedId).digest("base64url");
    return { ...request, operation: { ...operation, id } };
  }

  /** Marks a task whose payload the caller may see, because it came with this call. */
  markOwnTask(task: Task): void {
    this.#ownTasks.add(task);
  }

  /** Removes the names of other queues' types from an error. */
  visibleError(error: unknown): unknown {
    if (!(error instanceof QueueError) || this.scope === "all") return error;
    const message = visibleMessage(error);
    return message === error.message
      ? error
      : new QueueError(error.code, message, { ...(error.field && { field: error.field }) });
  }

  /** Like `visibleError`, for a problem or a reason within a response. */
  withVisibleMessage<T extends { readonly code: string; readonly message: string }>(problem: T): T {
    return this.scope === "all" ? problem : { ...problem, message: visibleMessage(problem) };
  }

  /** Removes hidden payloads from a response. Any object with data and a queue is treated as a task. */
  redact<T>(response: T): T {
    return this.#scope.payloads === "all" ? response : (this.#withoutPayloads(response) as T);
  }

  #withoutPayloads(value: unknown): unknown {
    if (Array.isArray(value)) return value.map((one: unknown) => this.#withoutPayloads(one));
    if (typeof value !== "object" || value === null || value instanceof Uint8Array) return value;
    if (this.#ownTasks.has(value)) return value;
    const copy = Object.fromEntries(
      Object.entries(value).map(([key, one]) => [key, this.#withoutPayloads(one)]),
    );
    const { data, queue, result, progressData, job } = copy;
    if (typeof data !== "string" || typeof queue !== "string" || this.canReadPayloads(queue))
      return copy;
    return {
      ...copy,
      data: HIDDEN_PAYLOAD,
      ...(result === undefined ? {} : { result: HIDDEN_PAYLOAD }),
      ...(progressData === undefined ? {} : { progressData: HIDDEN_PAYLOAD }),
      ...(job === undefined ? {} : { job: { ...job, data: HIDDEN_PAYLOAD } }),
      metadata: {},
      payloadHidden: true,
    };
  }
}

/**
 * A scope lists named limits like queues. Otherwise any token could use up or block another application's limit.
 * @throws QueueError "forbidden"
 */
function requireLimitIn(scope: QueueScope, name: string, field: string): void {
  if (scope === "all" || scope.has(name)) return;
  const message = `permission denied for limit "${name}": list it in the token's scope, next to ${[...scope].join(", ")}`;
  throw new QueueError("forbidden", message, { field });
}

/** Checks the limits that a task or its alert uses. @throws QueueError "forbidden" */
export function requireUsesIn(
  scope: QueueScope,
  task: Pick<TypeDefaults, "uses" | "onDead">,
): void {
  for (const { name } of task.uses?.items ?? []) requireLimitIn(scope, name, `uses.${name}`);
  for (const { name } of task.onDead?.uses?.items ?? []) requireLimitIn(scope, name, "onDead");
}

function includesQueue(scope: QueueScope, queue: string): boolean {
  return scope === "all" || scope.has(queue === "" ? DEFAULT_QUEUE : queue);
}
