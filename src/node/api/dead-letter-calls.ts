// The calls of mesh.v1.TaskService that concern dead tasks as a whole.
import {
  DeadLetterSelection,
  type TaskServiceServer,
  TaskServiceService,
} from "../../gen/mesh/v1/task_service.js";
import { requireThat } from "../../contract/errors.js";
import type { EdgeLog } from "../../rpc/transport/edge-log.js";
import type { Forwarder } from "./forwarding/forwarding.js";
import { changeHandler } from "./forwarding/leader-call.js";
import type { DeadLetters } from "./task-backend.js";

/** The calls of TaskService about dead letters, which the leader does. */
export function deadLetterCalls(
  deadLetters: DeadLetters,
  forwarder: Forwarder,
  log: EdgeLog,
): Pick<TaskServiceServer, "retryDeadLetters" | "dropDeadLetters"> {
  return {
    retryDeadLetters: changeHandler(
      { forwarder, log },
      TaskServiceService.retryDeadLetters,
      (request) => deadLetters.retry(request),
      (peer) => peer.tasks.retryDeadLetters.bind(peer.tasks),
    ),
    dropDeadLetters: changeHandler(
      { forwarder, log },
      TaskServiceService.dropDeadLetters,
      (request) => deadLetters.drop(request),
      (peer) => peer.tasks.dropDeadLetters.bind(peer.tasks),
    ),
  };
}

/**
 * What is selected: tasks by id, or by what they have in common.
 * @throws QueueError "invalid_field" where it is neither or both
 */
export function requireSelection(asked: DeadLetterSelection | undefined): DeadLetterSelection {
  const selection = asked ?? DeadLetterSelection.decode(new Uint8Array());
  const { ids, type, queue, limit } = selection;
  const hasFilter = type !== "" || queue !== "" || limit > 0;
  const one = "cannot be combined with type, queue or limit";
  requireThat(ids.length === 0 || !hasFilter, "ids", one);
  const none = "or at least one of type, queue and limit is required";
  requireThat(ids.length > 0 || hasFilter, "ids", none);
  return selection;
}
