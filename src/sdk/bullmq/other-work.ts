// Finds out whether another application uses the same queue of the mesh. A plain submission of a job must never count, or
// BullMQ could not change the settings of a queue that it has to itself.
import { TaskState, TaskStatus } from "../../gen/mesh/v1/task.js";
import { ListTasksRequest } from "../../gen/mesh/v1/task_service.js";
import type { MeshQueue } from "./mesh-queue.js";
import { countUnlisted, listUnlisted } from "./unlisted-tasks.js";

const { DELAYED, PENDING, RUNNING, COMPLETED, DEAD } = TaskState;
const NEWEST_TASKS = 100;

export async function hasOtherWork(queue: MeshQueue): Promise<boolean> {
  const isOnOtherList = async (state: TaskState): Promise<boolean> => {
    const counts = [queue.count({ state, list: undefined }), queue.count({ state })] as const;
    const [onAnyList, jobs] = await Promise.all(counts);
    return onAnyList > jobs;
  };
  // A job is listed when it starts, but can miss its deadline before that.
  await listUnlisted(queue, [TaskStatus.DEAD]);
  const hasNative = async (status: TaskStatus): Promise<boolean> =>
    (await countUnlisted(queue, status)) > 0;
  const found = await Promise.all([
    ...[DELAYED, PENDING, RUNNING, COMPLETED, DEAD].map(isOnOtherList),
    ...[TaskStatus.COMPLETED, TaskStatus.DEAD].map(hasNative),
  ]);
  if (found.includes(true)) return true;
  const { tasks } = await queue.session.call("listTasks", {
    ...ListTasksRequest.decode(new Uint8Array()),
    queue: queue.meshName,
    limit: NEWEST_TASKS,
    linearizable: true,
  });
  return tasks.some(({ type }) => type !== queue.taskType);
}
