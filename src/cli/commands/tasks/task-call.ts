// Calls the route of one task, which a command names by its task ID or its job ID.
import { isUlid } from "../../../contract/input/identifiers.js";
import { type CallOptions, NotFoundError } from "../../../tooling/gateway-client.js";
import { callGateway, type ClientOptions, gatewayOf } from "../../context.js";
import { exitCode, ExitError } from "../../../tooling/exit.js";
import { taskTable } from "./task-view.js";
import { findTasks } from "./tasks.js";

export const ID_HELP = "task ID, or the ID of a BullMQ or Celery job";

/** @param suffix what follows the task's path */
export async function callTask<Body>(
  options: ClientOptions & { readonly limit?: number; readonly cursor?: string },
  id: string,
  suffix: string,
  call?: CallOptions,
): Promise<Body> {
  const send = (taskId: string): Promise<Body> =>
    callGateway(gatewayOf(options), `/tasks/${encodeURIComponent(taskId)}${suffix}`, call);
  try {
    return await send(id);
  } catch (error) {
    if (!(error instanceof NotFoundError) || isUlid(id.toUpperCase())) throw error;
    const { limit: _limit, cursor: _cursor, ...connection } = options;
    const { tasks } = await findTasks({ ...connection, jobId: id });
    // The retries of a Celery job share its ID.
    const [newest] = tasks;
    if (newest === undefined) throw error;
    if (tasks.every(({ queue }) => queue === newest.queue)) return send(newest.id);
    const lines = [
      `several queues have a job ${id}: use one of these task IDs`,
      ...taskTable(tasks),
    ];
    throw new ExitError(lines.join("\n"), exitCode.usage);
  }
}
