// What a recovery would keep and lose, in words.
import type { SurvivorPlan } from "../../../node/recovery/recovery.js";

/**
 * The plan, for whoever has to decide.
 * @param mesh what the new mesh will be called
 */
export function planLines(plan: SurvivorPlan, mesh: string): string[] {
  const { nodeId, folder, meshId, meshName = mesh, remains } = plan;
  const { commit, lastIndex, lastTerm } = remains;
  const names = plan.others.filter(({ isVoter }) => isVoter).map(({ id }) => id);
  return [
    `${nodeId} in ${folder}: mesh ${meshId}, log up to entry ${lastIndex} of term ${lastTerm}`,
    ...(meshName === mesh ? [] : [`  renamed: from ${meshName} to ${mesh}, as configured`]),
    `  kept: entries up to ${commit}, which ${nodeId} knows are committed`,
    ...(lastIndex > commit
      ? [
          `  kept: entries ${commit + 1} to ${lastIndex}, which may be uncommitted and will now be committed`,
        ]
      : []),
    names.length === 0
      ? "  lost: nothing, it had no other voters"
      : `  lost: anything that ${names.join(" and ")} committed without it; its disk cannot show how much`,
    ...redisLines(plan).map((line) => `  ${line}`),
    ...plan.others.map(
      ({ id, address, told, isVoter }) =>
        `  ${isVoter ? "voter" : "learner"} ${id} at ${address} ${told}`,
    ),
  ];
}

function redisLines({ redis, redisError, remains }: SurvivorPlan): string[] {
  if (redis === undefined)
    return [`Redis could not be checked for newer data: ${redisError ?? ""}`];
  const { index, tasksPast } = redis;
  if (index <= remains.lastIndex) {
    return [`Redis is at entry ${index}, which is in the log: no data loss detected`];
  }
  const more = tasksPast.count - tasksPast.ids.length;
  const ids = `${tasksPast.ids.join(", ")}${more > 0 ? ` and ${more} more` : ""}`;
  return [
    `Redis is at entry ${index}: at least ${index - remains.lastIndex} committed entries are missing here`,
    tasksPast.count === 0
      ? "no retained task was submitted in those entries"
      : `tasks submitted in those entries will be lost: ${ids}`,
  ];
}
