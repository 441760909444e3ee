// Separates the options that a schedule sets itself from those that follow the defaults of its type and of the mesh.
import { isDeepStrictEqual } from "node:util";
import { QueueError } from "../../contract/errors.js";
import { defaultsOf, requestOf } from "../../contract/input/type-defaults.js";
import type { Schedule } from "../../gen/mesh/v1/schedule.js";
import type { TaskDefinition, TypeDefaults } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";

/** The others are fixed when the schedule is put: metadata may be encrypted, and a key must not change its scope. */
const FOLLOWING = [
  "queue",
  "priority",
  "maxAttempts",
  "backoff",
  "timeoutMs",
  "requires",
  "deadlineMs",
  "concurrencyKey",
  "uses",
  "retention",
] as const;

export interface TaskDefaults {
  /** @throws QueueError "invalid_field" */
  applyDefaults(request: SubmitTaskRequest): TaskDefinition;
  /** @throws QueueError "invalid_field", "forbidden" */
  alertOf(request: SubmitTaskRequest): TaskDefinition | undefined;
}

/** The task that an occurrence would submit now. */
export function currentTaskOf(
  { task, ownOptions }: Schedule,
  defaults: TaskDefaults,
): TaskDefinition | undefined {
  if (task === undefined || ownOptions === undefined) return task;
  const request = requestOf(ownOptions);
  let current: TaskDefinition;
  try {
    current = defaults.applyDefaults(request);
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
    // Another application has since declared the type in its own queue.
    current = defaults.applyDefaults({ ...request, queue: task.queue });
  }
  const following = Object.fromEntries(FOLLOWING.map((name) => [name, current[name]]));
  const alert = currentAlertOf({ ...request, queue: current.queue }, task, defaults);
  return { ...task, ...following, onDead: alert?.type, alert };
}

function currentAlertOf(
  request: SubmitTaskRequest,
  stored: TaskDefinition,
  defaults: TaskDefaults,
): TaskDefinition | undefined {
  try {
    return defaults.alertOf(request);
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
    // Its type has since moved to several queues, or out of the scope of the schedule's author.
    return stored.alert;
  }
}

/**
 * An option that repeats what the stored schedule shows stays as it is, so that reading and putting a schedule
 * does not freeze its defaults.
 */
export function ownOptionsOf(
  request: SubmitTaskRequest,
  task: TaskDefinition,
  stored: Schedule | undefined,
  defaults: TaskDefaults,
): TypeDefaults {
  const queue = request.acceptsUnknownType === true ? task.queue : request.queue;
  const own = defaultsOf({ ...request, queue, metadata: {}, uniqueKey: "", keyScope: undefined });
  const before = stored?.ownOptions;
  if (stored === undefined || before?.type !== task.type) return own;
  const shown = currentTaskOf(stored, defaults);
  const repeated = FOLLOWING.filter(
    (name) => isDeepStrictEqual(task[name], shown?.[name]) && isSet(own[name]),
  );
  return { ...own, ...Object.fromEntries(repeated.map((name) => [name, before[name]])) };
}

function isSet(value: unknown): boolean {
  return value !== undefined && value !== "" && !(Array.isArray(value) && value.length === 0);
}
