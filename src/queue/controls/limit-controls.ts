// Validates changes to named limits and to the settings of single keys, and proposes them to the log.
import { QueueError, requireThat } from "../../contract/errors.js";
import { checkedKey } from "../../contract/input/define-task.js";
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { LIMIT_LIMITS as MAX, QUEUE_LIMITS } from "../../contract/input/request-limits.js";
import { KEY_FIELDS, NAMED_LIMIT_FIELDS } from "../../contract/resources/limit.js";
import { NO_CHANGE_RULE } from "../../contract/resources/queue.js";
import { ConfigureLimitCommand } from "../../gen/mesh/v1/command.js";
import type {
  BlockLimitRequest,
  DeleteLimitRequest,
  Limit,
  LimitKeyRequest,
  PauseKeyRequest,
  SetLimitRequest,
} from "../../gen/mesh/v1/limit.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { ALL_QUEUES, type LimitTable, NO_LIMIT } from "../state/limit-table.js";
import type { OperationLog } from "../state/operation-table.js";
import type { QueueTable } from "../state/queue-table.js";
import { checkConcurrency, checkWeight, resolvedSpacedRate } from "./limit-rules.js";

const NO_CHANGE = ConfigureLimitCommand.decode(new Uint8Array());

export interface LimitControlsParts {
  readonly queues: QueueTable;
  readonly operations: Pick<OperationLog, "run" | "reject">;
}

/** Each method resolves on commit, and throws QueueError "invalid_field" or "too_many_items". */
export class LimitControls {
  readonly #parts: LimitControlsParts;

  constructor(parts: LimitControlsParts) {
    this.#parts = parts;
  }

  async limitKey(request: LimitKeyRequest): Promise<void> {
    const { key, queue, operation } = request;
    checkKeyScope(request);
    const change = checkedChange(request, KEY_FIELDS, QUEUE_LIMITS.rateCount);
    requireThat(change.fields.length > 0, "limit", NO_CHANGE_RULE);
    const rule = `must be 1 or omitted, because queue ${queue} runs the tasks of a key in order`;
    const isAllowed = change.limit.concurrency <= 1 || !this.#parts.queues.isOrdered(queue);
    const adds = change.fields.some((field) => Boolean(change.limit[field]));
    const error = isAllowed
      ? this.#capacityError(key, adds ? [queue] : [])
      : new QueueError("invalid_field", `concurrency ${rule}`, { field: "concurrency" });
    await this.#propose(operation, { key, queues: [queue], ...change }, error);
  }

  async pauseKey(request: PauseKeyRequest): Promise<void> {
    const scope = checkKeyScope(request);
    const change = { ...scope, fields: ["paused"], limit: { ...NO_LIMIT, paused: true } };
    await this.#propose(
      request.operation,
      { ...change, everywhere: false },
      this.#capacityError(scope.key, scope.queues),
    );
  }

  async resumeKey(request: PauseKeyRequest): Promise<void> {
    const scope = checkKeyScope(request);
    const { key, everywhere } = scope;
    const staysPaused = !everywhere && this.#parts.queues.limits.isPaused(key, ALL_QUEUES);
    const message = `the key ${key} is paused in every queue: resume it without a queue, with a token for all queues`;
    await this.#propose(
      request.operation,
      { ...scope, fields: ["paused"] },
      staysPaused ? new QueueError("invalid_field", message, { field: "queue" }) : undefined,
    );
  }

  async clearKey(request: PauseKeyRequest): Promise<void> {
    await this.#propose(request.operation, { ...checkKeyScope(request), removes: true });
  }

  async set(request: SetLimitRequest): Promise<void> {
    const { name, operation } = request;
    requireThat(isName(name), "name", NAME_RULE);
    const change = checkedChange(request, NAMED_LIMIT_FIELDS, MAX.rateCount);
    const { named } = this.#parts.queues.limits;
    const message = `the maximum of ${MAX.names} named limits has been reached: delete some`;
    const isFull = !named.has(name) && named.size >= MAX.names;
    const error = isFull ? new QueueError("too_many_items", message, { field: "name" }) : undefined;
    await this.#propose(operation, { name, ...change }, error);
  }

  async block({ name, forMs, operation }: BlockLimitRequest): Promise<void> {
    requireThat(forMs <= MAX.blockMs, "forMs", `must be at most ${MAX.blockMs} (one day)`);
    await this.#propose(operation, { name, blockMs: forMs }, this.#missingError(name));
  }

  async delete({ name, operation }: DeleteLimitRequest): Promise<void> {
    await this.#propose(operation, { name, removes: true }, this.#missingError(name));
  }

  /** @param rejection depends on the current state, so it is logged, and a resend gets the first outcome */
  async #propose(
    operation: Operation | undefined,
    change: Partial<ConfigureLimitCommand>,
    rejection?: QueueError,
  ): Promise<void> {
    const { operations } = this.#parts;
    const value = { ...NO_CHANGE, ...change };
    await (rejection === undefined
      ? operations.run(operation, { $case: "configureLimit", value })
      : operations.reject(operation, rejection));
  }

  #missingError(name: string): QueueError | undefined {
    requireThat(isName(name), "name", NAME_RULE);
    return this.#parts.queues.limits.named.has(name) ? undefined : limitNotFound(name);
  }

  /** The changes in flight are not counted, so the table can exceed its limits by those. */
  #capacityError(key: string, queues: readonly string[]): QueueError | undefined {
    const { limits } = this.#parts.queues;
    const added = queues.filter((queue) => limits.ofKey(key, queue) === undefined).length;
    const error = (message: string): QueueError =>
      new QueueError("too_many_items", `${message}: remove some`, { field: "key" });
    if (added === 0) return undefined;
    if (limits.allOfKey(key).length + added > MAX.queuesPerKey)
      return error(`a key can have settings in at most ${MAX.queuesPerKey} queues`);
    if (limits.keySettingCount + added > MAX.keySettings)
      return error(`the mesh already has the maximum of ${MAX.keySettings} settings of keys`);
    return undefined;
  }
}

export function limitNotFound(name: string): QueueError {
  return new QueueError("not_found", `there is no limit ${name}`, { field: "name" });
}

/**
 * Rejects a task or alert that names an unknown limit, which would let it run unlimited, or that can never fit. Limits
 * change, so only a new task is checked: a resend must find the task that was accepted.
 */
export function usesErrorOf(limits: LimitTable, task: TaskDefinition): QueueError | undefined {
  for (const { name, amount } of task.uses?.items ?? []) {
    const field = `uses.${name}`;
    const error = (rule: string): QueueError =>
      new QueueError("invalid_field", `${field} ${rule}`, { field });
    const limit = limits.named.get(name)?.limit;
    if (limit === undefined) return error("is not a named limit: set the limit before you use it");
    if (limit.rate === undefined || amount <= limit.rate.count) continue;
    const rate = `${limit.rate.count} per ${limit.rate.perMs} ms`;
    return error(`can never fit into the rate of ${rate}: split the task, or raise the rate`);
  }
  return task.alert && usesErrorOf(limits, task.alert);
}

/** @throws QueueError "invalid_field" */
export function checkKey(key: string): void {
  requireThat(key !== "", "key", "must not be empty");
  checkedKey("key", key);
}

/** The settings that a request selects: those of its queue, of each queue of its token, or all. */
export function checkKeyScope({
  key,
  queue,
  within,
}: Pick<PauseKeyRequest, "key" | "queue" | "within">): Pick<
  ConfigureLimitCommand,
  "key" | "queues" | "everywhere"
> {
  checkKey(key);
  const named = queue === "" ? within?.queues : [queue];
  requireThat(named?.every(isName) !== false, "queue", NAME_RULE);
  requireThat(named?.length !== 0, "within", "must name a queue");
  return { key, queues: [...new Set(named ?? [ALL_QUEUES])], everywhere: named === undefined };
}

/** @param allowed the settings that this kind of limit has */
function checkedChange(
  { limit = NO_LIMIT, only }: Pick<SetLimitRequest, "limit" | "only">,
  allowed: readonly (keyof Limit)[],
  maxRateCount: number,
): { fields: (keyof Limit)[]; limit: Limit } {
  const given = (Object.keys(NO_LIMIT) as (keyof Limit)[]).filter((field) => Boolean(limit[field]));
  const named = only?.split(",").filter((field) => field !== "") ?? given;
  const fields = allowed.filter((field) => named.includes(field));
  const rule = `must set only ${allowed.join(", ")}`;
  requireThat(fields.length === new Set(named).size, only === undefined ? "limit" : "only", rule);
  const { concurrency, weight, rate } = limit;
  checkConcurrency(concurrency, "concurrency");
  checkWeight(weight);
  const resolved = rate && resolvedSpacedRate(rate, "rate", maxRateCount);
  return { fields, limit: { ...NO_LIMIT, concurrency, weight, rate: resolved } };
}
