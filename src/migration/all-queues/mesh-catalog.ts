// Finds the BullMQ queues in the mesh, and BullMQ's name for each.
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { TaskFilter } from "../../gen/mesh/v1/task_selection.js";
import { ListTasksRequest } from "../../gen/mesh/v1/task_service.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { openQueue } from "../../sdk/bullmq/factory.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { COUNTER_KEY, mayBeDerived, NAME_KEY, scopeOf } from "../../sdk/bullmq/names.js";
import { ExitError } from "../../tooling/exit.js";
import type { Endpoints } from "./endpoints.js";

const PAGE_SIZE = 1_000;

interface MeshQueues {
  /** The prefix and name of each selected queue. */
  readonly keys: readonly string[];
  /** The mesh's names of the queues whose name has a digest, and that neither side has recorded. */
  readonly unnamed: readonly string[];
}

/** @throws ExitError if the selection matches nothing */
export async function findMeshQueues(endpoints: Endpoints): Promise<MeshQueues> {
  const redisKeys = await endpoints.catalog.findQueues();
  const inRedis = new Map(redisKeys.map((key) => [endpoints.meshQueue(key).meshName, key]));
  const scope = scopeOf(endpoints.selection.namespace);
  const [found, unnamed] = [[] as string[], [] as string[]];
  // The list can lack a queue that has only variables.
  for (const name of new Set([...(await listNames(endpoints)), ...inRedis.keys()])) {
    const queue = openQueue(endpoints.session, name);
    const recorded = (await queue.read<string>(queue.variable(NAME_KEY)))?.value;
    if (recorded === undefined && !(await hasJobs(queue))) continue;
    const key =
      recorded ?? inRedis.get(name) ?? (mayBeDerived(name) ? undefined : queue.qualifiedName);
    if (key === undefined) {
      if (scope === "" || name.startsWith(`${scope}.`)) unnamed.push(name);
      // In another namespace, the same key has another name.
    } else if (endpoints.meshQueue(key).meshName === name) found.push(key);
  }
  // The import may have left the same queues in Redis.
  endpoints.requireExceptions([...found, ...redisKeys]);
  const keys = found.filter((key) => endpoints.isSelected(key));
  if (keys.length + unnamed.length === 0)
    throw new ExitError(
      "found no BullMQ queue in the mesh; unless an earlier export has finished, check the mesh's address, --namespace, --prefix and --except",
    );
  return { keys: keys.sort(), unnamed };
}

async function listNames({ session }: Endpoints): Promise<string[]> {
  const names: string[] = [];
  let after = "";
  do {
    const page = await session.call("listQueues", { limit: PAGE_SIZE, after, withVariables: true });
    names.push(...page.queues.map(({ controls }) => requirePresent(controls).name));
    after = page.nextAfter;
  } while (after !== "");
  return names;
}

/** Whether BullMQ has numbered a job in the queue, or another client has submitted one. */
async function hasJobs(queue: MeshQueue): Promise<boolean> {
  if ((await queue.readText(queue.variable(COUNTER_KEY))) !== undefined) return true;
  const filter = {
    ...TaskFilter.decode(new Uint8Array()),
    queues: [queue.meshName],
    types: [queue.taskType],
  };
  const request = {
    ...ListTasksRequest.decode(new Uint8Array()),
    filter,
    limit: 1,
    linearizable: true,
  };
  const { tasks } = await queue.session.call("listTasks", request);
  return tasks.some(({ status }) => status !== TaskStatus.CANCELLED);
}
