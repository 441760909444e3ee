// The services that say something of single queues, with their callers held to those that they reach.
import {
  type ClusterServiceServer,
  ClusterServiceService,
} from "../../../gen/mesh/v1/cluster_service.js";
import {
  type QueueServiceServer,
  QueueServiceService,
} from "../../../gen/mesh/v1/queue_service.js";
import {
  type ScheduleServiceServer,
  ScheduleServiceService,
} from "../../../gen/mesh/v1/schedule_service.js";
import type { TaskServiceServer } from "../../../gen/mesh/v1/task_service.js";
import type { EdgeLog } from "../../../rpc/transport/edge-log.js";
import type { ServedService } from "../server/readable-requests.js";
import type { TaskReads } from "../task-backend.js";
import { taskServiceDefinition } from "../task-service.js";
import { CLUSTER_RULES, QUEUE_RULES, SCHEDULE_RULES } from "./mesh-rules.js";
import type { FindTask } from "./narrow-caller.js";
import { narrowed } from "./narrowed-service.js";
import { TASK_RULES } from "./task-rules.js";

export interface QueueBoundServices {
  readonly tasks: TaskServiceServer;
  readonly cluster: ClusterServiceServer;
  readonly schedules: ScheduleServiceServer;
  readonly queues: QueueServiceServer;
}

const NEVER_ABORTED = new AbortController().signal;

/** To be served. @param reads tells of which queue a task is */
export function narrowedServices(
  { tasks, cluster, schedules, queues }: QueueBoundServices,
  { reads, log }: { readonly reads: Pick<TaskReads, "get">; readonly log: EdgeLog },
): readonly ServedService[] {
  const findTask: FindTask = (id) =>
    reads.get({ id, waitMs: 0, linearizable: false, minIndex: 0 }, NEVER_ABORTED);
  const parts = { findTask, log };
  return [
    narrowed({ definition: taskServiceDefinition, implementation: tasks }, TASK_RULES, parts),
    narrowed({ definition: ClusterServiceService, implementation: cluster }, CLUSTER_RULES, parts),
    narrowed(
      { definition: ScheduleServiceService, implementation: schedules },
      SCHEDULE_RULES,
      parts,
    ),
    narrowed({ definition: QueueServiceService, implementation: queues }, QUEUE_RULES, parts),
  ];
}
