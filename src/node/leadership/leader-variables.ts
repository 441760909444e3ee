// Serves the calls on which frameworks are built: variables, transactions and queries.
import { QueueError } from "../../contract/errors.js";
import { checkSelectors } from "../../contract/input/variable-rules.js";
import {
  type ReadVariablesRequest,
  VariableOutcome,
  type VariablePage,
  VariableWrite,
} from "../../gen/mesh/v1/variable.js";
import type { Transactions } from "../../queue/leader/requests/transactions.js";
import type { VariableWriter } from "../../queue/leader/requests/variable-writer.js";
import { isRedisFailure } from "../../queue/redis/errors.js";
import type { QueryReader } from "../../queue/redis/query-reader.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import type { VariableReader } from "../../queue/redis/variable-reader.js";
import { problemFrom } from "../../rpc/transport/status.js";
import type { Handlers } from "../api/handlers.js";
import { asUnavailable } from "../../queue/redis/api-errors.js";
import type { NodeTaskReads } from "../reads/task-reads.js";

const EMPTY_WRITE = VariableWrite.decode(new Uint8Array());

export interface VariableHandlersOptions {
  readonly leadership: {
    requireLeader(): { readonly variables: VariableWriter; readonly transactions: Transactions };
  };
  readonly reader: Pick<TaskReader, "readAtIndex">;
  readonly variables: Pick<VariableReader, "read">;
  readonly queries: Pick<QueryReader, "query">;
  readonly reads: Pick<NodeTaskReads, "readAcknowledged">;
  readonly now: () => number;
}

export type VariableHandlers = Pick<
  Handlers<"queues">,
  "readVariables" | "writeVariables" | "transact" | "queryQueue"
>;

export function variableHandlers(options: VariableHandlersOptions): VariableHandlers {
  const { leadership, reader, variables, queries, reads, now } = options;

  function check({ name, selectors }: ReadVariablesRequest): void {
    leadership.requireLeader();
    checkSelectors(name, selectors);
  }

  async function read(request: ReadVariablesRequest, index: number): Promise<VariablePage[]> {
    const { name, selectors } = request;
    if (selectors.length === 0) return [];
    return reader.readAtIndex(index, () => variables.read(name, selectors, now()));
  }

  return {
    transact: (request) => leadership.requireLeader().transactions.transact(request, problemFrom),
    queryQueue: async (request) => {
      leadership.requireLeader();
      try {
        const results = await reads.readAcknowledged((index) =>
          reader.readAtIndex(index, () => queries.query(request, now())),
        );
        return { results, nowMs: Math.floor(now()) };
      } catch (error) {
        throw asUnavailable(error);
      }
    },
    readVariables: async (request) => {
      check(request);
      try {
        return { pages: await reads.readAcknowledged((index) => read(request, index)) };
      } catch (error) {
        throw asUnavailable(error);
      }
    },
    writeVariables: async (request) => {
      check(request);
      const { name, write = EMPTY_WRITE } = request;
      const [outcome, index] = await leadership.requireLeader().variables.write(name, write);
      try {
        return { outcome, pages: await read(request, index) };
      } catch (error) {
        if (outcome !== VariableOutcome.WRITTEN || !isRedisFailure(error))
          throw asUnavailable(error);
        // "redis_unavailable" would tell the caller that nothing was written.
        const message = "the write took effect, but Redis failed during the read after it";
        throw new QueueError("outcome_unknown", message, { retryAfterMs: 200, cause: error });
      }
    },
  };
}
