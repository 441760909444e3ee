// Resolves the alert that `onDead` names when its task is submitted. Redis creates it from that definition when the
// task dies, so applying the log depends on no defaults.
import { QueueError, queueForbidden } from "../../../contract/errors.js";
import { requestOf } from "../../../contract/input/type-defaults.js";
import type { TaskDefinition, TypeDefaults } from "../../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../../gen/mesh/v1/task_service.js";

/** The submission that `onDead` stands for. */
export function alertRequestOf(onDead: TypeDefaults): SubmitTaskRequest {
  const { fromClient, queue } = onDead;
  const declaresQueue = fromClient === true && queue !== "";
  return { ...requestOf(onDead), acceptsUnknownType: fromClient, declaresQueue };
}

/**
 * @param define applies the defaults of a submission's type
 * @throws QueueError "invalid_field", "forbidden"
 */
export function defineAlert(
  onDead: TypeDefaults,
  define: (request: SubmitTaskRequest) => TaskDefinition,
): TaskDefinition {
  let alert: TaskDefinition;
  try {
    alert = define(alertRequestOf(onDead));
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
    const message = `onDead names a type that cannot be submitted: ${error.message}`;
    throw new QueueError(error.code, message, { field: "onDead", cause: error });
  }
  const { type, within } = onDead;
  if (within.length > 0 && !within.includes(alert.queue))
    throw queueForbidden(`the queue of the onDead type ${JSON.stringify(type)}`, within, "onDead");
  // A unique key would merge the alerts of several deaths, Redis cannot encrypt metadata, and alerts must not loop.
  const omitted = { uniqueKey: "", keyScope: undefined, metadata: {}, onDead: undefined };
  return { ...alert, ...omitted, id: "", data: "" };
}
