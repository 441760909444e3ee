// A leader of release 0.6 would accept a task and ignore the options that it does not know.
import { VERSION_9 } from "../../contract/input/mesh-versions.js";
import { OnParentFailure } from "../../gen/mesh/v1/task.js";
import type {
  Problem,
  SubmitTaskRequest,
  SubmitTaskResult,
} from "../../gen/mesh/v1/task_service.js";
import type { MeshCaller } from "./mesh-caller.js";
import { MeshRejection } from "./mesh-rejection.js";
import { mergeResults } from "./responses.js";
import type { SendBatch } from "./submission-batcher.js";

/** The first option of these tasks that needs mesh version 9. */
export function version9OptionOf(
  tasks: readonly (SubmitTaskRequest | undefined)[],
): string | undefined {
  for (const task of tasks) {
    if (task?.onDead !== undefined) return "onDead";
    if (task?.uses?.items[0] !== undefined) return "uses";
    if (task?.onParentFailure === OnParentFailure.CANCEL && task.parent !== "")
      return "onParentFailure";
  }
  return undefined;
}

/** Rejects the items that need a later mesh version, and sends the others. */
export function withVersionCheck(
  send: SendBatch,
  caller: Pick<MeshCaller, "requireVersion">,
): SendBatch {
  let lastCheck: Promise<unknown> | undefined;
  return async (items, sender) => {
    const option = version9OptionOf(items);
    const check =
      option === undefined
        ? undefined
        : caller.requireVersion(VERSION_9, option).catch(problemOfOldMesh);
    if (check) lastCheck = check.catch(() => undefined);
    // Any batch waits for the check, so that it cannot overtake an earlier one.
    await lastCheck;
    const problem = await check;
    if (!problem) return send(items, sender);
    const refused: SubmitTaskResult = { outcome: { $case: "refused", value: problem } };
    const results = items.map(() => refused);
    const others = items.filter((item) => version9OptionOf([item]) === undefined);
    if (others.length === 0) return { results };
    const response = await send(others, sender);
    const positions = others.map((item) => items.indexOf(item));
    return { ...response, results: mergeResults(results, positions, response.results) };
  };
}

function problemOfOldMesh(error: unknown): Problem {
  if (error instanceof MeshRejection && error.problem.code === "not_upgraded") return error.problem;
  throw error;
}
