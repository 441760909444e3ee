// Serves the calls that read and write the variables of a queue.
import { notUpgraded, TASK_CONTROL_SINCE } from "../../contract/input/mesh-versions.js";
import { checkSelectors } from "../../contract/input/variable-rules.js";
import {
  type ReadVariablesRequest,
  type VariablePage,
  VariableWrite,
} from "../../gen/mesh/v1/variable.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import type { VariableReader } from "../../queue/redis/variable-reader.js";
import { CannotOpen } from "../../security/encryption/seals.js";
import type { Handlers } from "../api/handlers.js";
import { unavailable } from "../reads/task-reads.js";
import type { LeadershipTracker } from "./leadership-tracker.js";

const NO_WRITE = VariableWrite.decode(new Uint8Array());

export interface VariableHandlersOptions {
  readonly leadership: LeadershipTracker;
  readonly reader: Pick<TaskReader, "reflecting">;
  readonly variables: VariableReader;
  /** Resolves with a log index that includes every acknowledged write, once Redis has applied it. */
  readonly acknowledged: () => Promise<number>;
  /** The active mesh version. */
  readonly version: () => number;
  readonly now: () => number;
}

export type VariableHandlers = Pick<Handlers<"queues">, "readVariables" | "writeVariables">;

export function variableHandlers(options: VariableHandlersOptions): VariableHandlers {
  const { leadership, reader, variables, acknowledged, version, now } = options;

  function check(call: string, { name, selectors }: ReadVariablesRequest): void {
    leadership.requireLeader();
    if (version() < TASK_CONTROL_SINCE) throw notUpgraded(call, TASK_CONTROL_SINCE);
    checkSelectors(name, selectors);
  }

  async function read(request: ReadVariablesRequest, index: number): Promise<VariablePage[]> {
    const { name, selectors } = request;
    if (selectors.length === 0) return [];
    try {
      return await reader.reflecting(index, () => variables.read(name, selectors, now()));
    } catch (error) {
      throw error instanceof CannotOpen ? error : unavailable(error);
    }
  }

  return {
    readVariables: async (request) => {
      check("readVariables", request);
      return { pages: await read(request, await acknowledged()) };
    },
    writeVariables: async (request) => {
      check("writeVariables", request);
      const { name, write = NO_WRITE } = request;
      const [outcome, index] = await leadership.requireLeader().variables.write(name, write);
      return { outcome, pages: await read(request, index) };
    },
  };
}
