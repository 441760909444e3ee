// Why leadership was not handed over, in words for whoever asked for it.
import { QueueError } from "../../contract/errors.js";

const RETRY_AFTER_MS = 1_000;

/**
 * @param reason that of the Raft core
 * @param to who was to lead; empty: any other voter
 */
export function transferRefusal(reason: string, to: string): QueueError {
  switch (reason) {
    case "not-leader":
      return new QueueError("not_leader", "this node is not the leader");
    case "already-transferring":
      return new QueueError(
        "no_leader",
        "a leadership transfer is already in progress: try again",
        {
          retryAfterMs: RETRY_AFTER_MS,
        },
      );
    case "already-leader":
      return invalid(`${to} is already the leader: choose another voter`);
    case "not-a-voter":
      return invalid(`${JSON.stringify(to)} is not a voter: choose one listed by GetCluster`);
    case "no-other-voter":
      return invalid("there is no other voter that could lead");
    default:
      return invalid(`cannot transfer leadership: ${reason}`);
  }
}

function invalid(message: string): QueueError {
  return new QueueError("invalid_field", `to: ${message}`, { field: "to" });
}
