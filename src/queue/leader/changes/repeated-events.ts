// Distinguishes the resend of an event from another event of the same name, whose value would be lost.
import { QueueError } from "../../../contract/errors.js";
import { jsonDigest } from "../../../contract/input/json-digest.js";
import type { SendEventRequest } from "../../../gen/mesh/v1/steps.js";
import type { Keyspace } from "../../redis/keyspace.js";
import { readEventValue } from "../../redis/steps/step-records.js";
import { asUnavailable } from "../../redis/api-errors.js";

/** @throws QueueError "key_reused", "redis_unavailable" */
export async function requireSameEvent(keyspace: Keyspace, event: SendEventRequest): Promise<void> {
  const { id, name, eventId, value } = event;
  const stored = await readEventValue(keyspace, event).catch((error: unknown) => {
    throw asUnavailable(error);
  });
  if (stored === undefined || jsonDigest(stored) === jsonDigest(value || "null")) return;
  const problem =
    eventId === undefined
      ? "with another value: to queue several, give each an eventId"
      : "with this eventId and another value: give each event its own ID";
  const message = `task ${id} already has the event ${JSON.stringify(name)} ${problem}`;
  throw new QueueError("key_reused", message, { field: "eventId" });
}
