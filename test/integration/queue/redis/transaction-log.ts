// Validates transactions as the leader does, applies them to a test log and queries the result.
import { QueueError } from "../../../../src/contract/errors.js";
import type { TransactCommand } from "../../../../src/gen/mesh/v1/command.js";
import type { FoundTask, Query, QueryResult } from "../../../../src/gen/mesh/v1/query.js";
import { BackoffType, type TaskState } from "../../../../src/gen/mesh/v1/task.js";
import type {
  AttemptEnd,
  Change,
  Transaction,
  TransactionResult,
} from "../../../../src/gen/mesh/v1/transaction.js";
import { QueryReader } from "../../../../src/queue/redis/query-reader.js";
import { decodeResults } from "../../../../src/queue/redis/records/transaction-results.js";
import {
  defineTransaction,
  Footprint,
  type TransactionContext,
} from "../../../../src/queue/task/define-transaction.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { problemFrom } from "../../../../src/rpc/transport/status.js";
import { EMPTY_KEYRING } from "../../../../src/security/encryption/keyring.js";
import { ending, idOf, queries, taskRef, transaction } from "../../../support/transactions.js";
import { assign, AT_MS, type CommandKind } from "../../../support/queue/redis/applied-log.js";
import type { LoggedRedis } from "./stored-content.js";

export const QUEUE = "default";
const DEFAULTS = {
  maxAttempts: 3,
  backoff: { type: BackoffType.FIXED, delayMs: 0, maxMs: 0, jitter: 0 },
  maxDataBytes: 1_048_576,
};

export function contextAt(nowMs: number): TransactionContext {
  return {
    nowMs,
    version: SUPPORTED_VERSION,
    defaults: DEFAULTS,
    within: undefined,
    completeTask: (task) => task,
  };
}

/** @throws QueueError if a transaction is invalid */
export function transact(
  list: readonly Transaction[],
  fields: Partial<TransactCommand> = {},
  nowMs = AT_MS,
): CommandKind {
  const context = contextAt(nowMs);
  const transactions = list.map((one) => defineTransaction(one, context, new Footprint()));
  for (const { ending: end } of transactions) {
    if (end?.$case !== "finish") continue;
    end.value.finishedAtMs = nowMs;
    if (end.value.outcome?.$case === "retry") end.value.outcome.value.runAtMs = nowMs;
  }
  const value = { session: "", sequence: 0, settledThrough: 0, transactions, ...fields };
  return { $case: "transact", value };
}

export class TransactionLog {
  atMs = AT_MS;

  constructor(readonly store: LoggedRedis) {}

  /** Applies one entry, and returns the results of all of its transactions. */
  async apply(...commands: CommandKind[]): Promise<TransactionResult[]> {
    const { transactions = [] } = await this.store.log.append(commands, this.atMs);
    return transactions.flatMap((packed) => decodeResults(packed, EMPTY_KEYRING, problemFrom));
  }

  async run(changes: Change[], fields: Partial<Transaction> = {}): Promise<TransactionResult> {
    const [result] = await this.apply(
      transact([transaction(QUEUE, changes, fields)], {}, this.atMs),
    );
    if (result === undefined) throw new QueueError("outcome_unknown", "there is no result");
    return result;
  }

  /** Assigns the task `idOf(n)`, and returns its fence. */
  async start(n: number): Promise<number> {
    return (await this.store.log.append(assign([idOf(n)]), this.atMs)).index;
  }

  async finish(n: number, outcome: AttemptEnd["outcome"]): Promise<void> {
    await this.run([], ending(idOf(n), await this.start(n), outcome));
  }

  async query(query: Query): Promise<QueryResult> {
    const { redis, log } = this.store;
    const request = { name: QUEUE, queries: [query], variablePrefix: "" };
    const [result] = await new QueryReader({ redis, keys: log.keys }).query(request, this.atMs);
    if (result === undefined) throw new Error("there is no result");
    return result;
  }

  async task(n: number): Promise<FoundTask | undefined> {
    return (await this.query(queries.task(idOf(n)))).tasks[0];
  }

  /** The external IDs of the tasks in a state, in order. */
  async listed(state: TaskState): Promise<number[]> {
    const { tasks } = await this.query(queries.range({ state }));
    return tasks.map(({ externalId }) => Number(externalId));
  }

  /** The variables of the queue, or of the task `idOf(owner)`. */
  async variables(owner?: number): Promise<Record<string, string>> {
    const fields = owner === undefined ? {} : { owner: taskRef(idOf(owner)) };
    const { variables } = await this.query(queries.variables(fields));
    return Object.fromEntries(variables.map(({ key, value }) => [key, value]));
  }
}
