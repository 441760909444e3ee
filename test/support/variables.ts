// Builds the requests of ReadVariables and WriteVariables from the fields that a test cares about.
import type {
  VariableChange,
  VariableCondition,
  VariableSelector,
  VariableWrite,
} from "../../src/gen/mesh/v1/variable.js";

export interface WriteFields {
  readonly conditions?: readonly Partial<VariableCondition>[];
  readonly changes?: readonly Partial<VariableChange>[];
  readonly notices?: readonly string[];
}

export function variableWrite(fields: WriteFields): VariableWrite {
  const { conditions = [], changes = [], notices = [] } = fields;
  return {
    conditions: conditions.map((condition) => ({ taskId: "", key: "", ...condition })),
    changes: changes.map((change) => ({ taskId: "", key: "", keepsTtl: false, ...change })),
    notices: [...notices],
  };
}

export function variableSelector(fields: Partial<VariableSelector>): VariableSelector {
  return { taskId: "", key: "", isPrefix: false, after: "", limit: 0, ...fields };
}

/** Selects a full page of the variables of a queue, or of one task. */
export function everyVariable(taskId = ""): VariableSelector {
  return variableSelector({ taskId, isPrefix: true, limit: 1_000 });
}
