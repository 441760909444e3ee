// Tasks in `after` that the caller must not know of. The mesh looks at many other things before it misses a task, and so
// it is asked with one in their place that there is none of: he is told what he would be told of an id that nobody has.
import type { SubmitTaskRequest } from "../../../gen/mesh/v1/task_service.js";
import { taskIds } from "../../../rpc/transport/task-ids.js";
import type { NarrowCaller } from "./narrow-caller.js";

const newId = taskIds();

export interface AskedWithout {
  readonly item: SubmitTaskRequest;
  /** What the mesh says of that item, with the ids that the caller has named. */
  readonly inHisWords: (message: string) => string;
}

/** @throws QueueError "redis_unavailable" */
export async function withoutHidden(
  item: SubmitTaskRequest,
  caller: NarrowCaller,
): Promise<AskedWithout> {
  const hidden =
    caller.queues === undefined
      ? []
      : await Promise.all(item.after.map((id) => caller.isHidden(id)));
  const standIns = new Map(item.after.filter((_, at) => hidden[at]).map((id) => [id, newId()]));
  return {
    item: { ...item, after: item.after.map((id) => standIns.get(id) ?? id) },
    inHisWords: (message) =>
      [...standIns].reduce((text, [id, standIn]) => text.replaceAll(standIn, id), message),
  };
}
