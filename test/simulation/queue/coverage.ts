// Counts what the runs have reached: the features of the workload, and the branches of the leader.
import type { Command } from "../../../src/gen/mesh/v1/command.js";
import type { Change, Condition } from "../../../src/gen/mesh/v1/transaction.js";

export class Coverage {
  readonly counts: Record<string, number> = {};

  count(feature: string, times = 1): void {
    this.counts[feature] = (this.counts[feature] ?? 0) + times;
  }
}

const branches: { readonly name: string; count: number }[] = [];

/** @public The code that instrument.mjs generates calls it. */
export function declareBranches(names: readonly string[]): typeof branches {
  const declared = names.map((name) => ({ name, count: 0 }));
  branches.push(...declared);
  return declared;
}

/** How often this process has taken each branch, rarest first. */
export const branchCounts = (): Record<string, number> =>
  Object.fromEntries(
    branches.toSorted((a, b) => a.count - b.count).map(({ name, count }) => [name, count]),
  );

/** Names the kinds of commands, changes, conditions and placements, as "<message> <field of its oneof>". */
export function* featuresOf({ kind }: Command): Generator<string> {
  yield `Command ${kind?.$case}`;
  if (kind?.$case === "operate" && kind.value.command) yield* featuresOf(kind.value.command);
  for (const one of kind?.$case === "transact" ? kind.value.transactions : []) {
    if (one.predictedNumber === 0) yield "predicted ID";
    else if (one.predictedNumber !== undefined)
      yield one.changes[0]?.kind?.$case === "branch" ? "predicted key" : "predicted number";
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
