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
import { ALL_QUEUES, NO_LIMIT } from "../state/limit-table.js";
import type { OperationLog } from "../state/operation-table.js";
import type { QueueTable } from "../state/queue-table.js";
import { AdditionsInFlight } from "./additions-in-flight.js";
import { KeyCapacity } from "./key-capacity.js";
import { checkConcurrency, checkWeight, resolvedSpacedRate } from "./limit-rules.js";

const NO_CHANGE = ConfigureLimitCommand.decode(new Uint8Array());

export interface LimitControlsParts {
  readonly queues: QueueTable;
  readonly operations: Pick<OperationLog, "run" | "reject">;
}

/** Each method resolves on commit, and throws QueueError "invalid_field" or "too_many_items". */
export class LimitControls {
  readonly #parts: LimitControlsParts;
  readonly #names = new AdditionsInFlight();
  readonly #keyCapacity: KeyCapacity;

  constructor(parts: LimitControlsParts) {
    this.#parts = parts;
    this.#keyCapacity = new KeyCapacity(parts.queues.limits);
  }

  async limitKey(request: LimitKeyRequest): Promise<void> {
    const { key, queue, operation } = request;
    checkKeyScope(request);
    const change = checkedChange(request, KEY_FIELDS, QUEUE_LIMITS.rateCount);
    requireThat(change.fields.length > 0, "limit", NO_CHANGE_RULE);
    const rule = `must be 1 or omitted, because queue ${queue} runs the tasks of a key in order`;
    const isAllowed = change.limit.concurrency <= 1 || !this.#parts.queues.isOrdered(queue);
    const adds = change.fields.some((field) => Boolean(change.limit[field]));
    const propose = (error?: QueueError): Promise<void> =>
      this.#propose(operation, { key, queues: [queue], ...change }, error);
    if (!isAllowed)
      await propose(
        new QueueError("invalid_field", `concurrency ${rule}`, { field: "concurrency" }),
      );
    else await (adds ? this.#keyCapacity.addLimits(key, queue, propose) : propose());
  }

  async pauseKey(request: PauseKeyRequest): Promise<void> {
    const { key, queues } = checkKeyScope(request);
    await this.#keyCapacity.addSettings(key, queues, (error) => this.#pause(request, error));
  }

  /** A removal makes room, so it must also work if there is none. */
  pauseKeyForRemoval(request: PauseKeyRequest): Promise<void> {
    return this.#pause(request);
  }

  async #pause(request: PauseKeyRequest, rejection?: QueueError): Promise<void> {
    const change = { fields: ["paused"], limit: { ...NO_LIMIT, paused: true }, everywhere: false };
    await this.#propose(request.operation, { ...checkKeyScope(request), ...change }, rejection);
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
    const propose = (error?: QueueError): Promise<void> =>
      this.#propose(operation, { name, ...change }, error);
    await (this.#names.exceeds(named, [name], MAX.names)
      ? propose(new QueueError("too_many_items", message, { field: "name" }))
      : this.#names.during([name], propose));
  }

  async block({ name, forMs, operation }: BlockLimitRequest): Promise<void> {
    requireThat(forMs <= MAX.blockMs, "forMs", `must be at most ${MAX.blockMs} (one day)`);
    await this.#propose(operation, { name, blockMs: forMs }, this.#missingError(name));
  }

  has(name: string): boolean {
    return this.#parts.queues.limits.named.has(name);
  }

  /** @param rejection why the limit must stay */
  async delete({ name, operation }: DeleteLimitRequest, rejection?: QueueError): Promise<void> {
    await this.#propose(operation, { name, removes: true }, this.#missingError(name) ?? rejection);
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
    return this.has(name) ? undefined : limitNotFound(name);
  }
}

export function limitNotFound(name: string): QueueError {
  return new QueueError("not_found", `there is no limit ${name}`, { field: "name" });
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
