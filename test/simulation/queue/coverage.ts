// Names the kinds of commands, changes, conditions and placements in the log, as "<message> <field of its oneof>".
import type { Command } from "../../../src/gen/mesh/v1/command.js";
import type { Change, Condition } from "../../../src/gen/mesh/v1/transaction.js";

export function* featuresOf({ kind }: Command): Generator<string> {
  yield `Command ${kind?.$case}`;
  if (kind?.$case === "operate" && kind.value.command) yield* featuresOf(kind.value.command);
  for (const one of kind?.$case === "transact" ? kind.value.transactions : []) {
    if (one.predictedNumber !== undefined) yield "predicted number";
    yield* featuresOfBranch(one);
  }
}

function* featuresOfBranch(branch: {
  conditions: Condition[];
  changes: Change[];
}): Generator<string> {
  for (const { kind } of branch.conditions) yield `Condition ${kind?.$case}`;
  for (const { kind } of branch.changes) {
    yield `Change ${kind?.$case}`;
    if (kind?.$case === "branch") yield* featuresOfBranch(kind.value);
    if (kind?.$case === "submit" || kind?.$case === "edit")
      yield `Placement ${kind.value.placement?.kind?.$case}`;
  }
}
