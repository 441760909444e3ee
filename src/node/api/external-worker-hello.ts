// What an external worker may say of itself: it comes from a program of somebody else's.
import type { ExternalWorkerHello } from "../../gen/mesh/v1/external_worker_service.js";
import {
  MAX_WORKER_SLOTS,
  MAX_WORKER_TYPES,
  MAX_HELD_ATTEMPTS,
  MAX_WORKER_QUEUES,
} from "../../contract/worker-protocol.js";
import {
  isWorkerName,
  isWorkerSession,
  SESSION_RULE,
  WORKER_NAME_RULE,
  isName,
  NAME_RULE,
} from "../../contract/input/identifiers.js";
import { LEASE_LIMITS, SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { isPlain } from "../../contract/input/text-rule.js";
import { requireThat } from "../../contract/errors.js";

const MAX_TEXT_LENGTH = 256;

/** @throws QueueError "invalid_field", which names the field and what it must be */
export function checkWorkerHello(hello: ExternalWorkerHello): void {
  const { name, session, attachment, slots, types, labels, queues, held, host, version, meshId } =
    hello;
  requireThat(isWorkerName(name), "hello.name", WORKER_NAME_RULE);
  requireThat(isWorkerSession(session), "hello.session", SESSION_RULE);
  requireThat(attachment >= 1, "hello.attachment", "must count the session's streams from 1");
  const slotsRule = `must be 1 to ${MAX_WORKER_SLOTS}`;
  requireThat(slots >= 1 && slots <= MAX_WORKER_SLOTS, "hello.slots", slotsRule);
  const typesRule = `must name 1 to ${MAX_WORKER_TYPES} types`;
  requireThat(types.length >= 1 && types.length <= MAX_WORKER_TYPES, "hello.types", typesRule);
  const { typeLength, labels: maxLabels } = SUBMISSION_LIMITS;
  const isShort = (text: string): boolean =>
    text.length >= 1 && text.length <= typeLength && isPlain(text);
  const textRule = `must have 1 to ${typeLength} characters each, none of them a control character`;
  requireThat(types.every(isShort), "hello.types", textRule);
  requireThat(labels.length <= maxLabels, "hello.labels", `must be at most ${maxLabels}`);
  requireThat(labels.every(isShort), "hello.labels", textRule);
  const queuesRule = `must name at most ${MAX_WORKER_QUEUES} queues`;
  requireThat(queues.length <= MAX_WORKER_QUEUES, "hello.queues", queuesRule);
  requireThat(queues.every(isName), "hello.queues", `${NAME_RULE} (each name)`);
  const heldRule = `must name at most ${MAX_HELD_ATTEMPTS} attempts`;
  requireThat(held.length <= MAX_HELD_ATTEMPTS, "hello.held", heldRule);
  const isBounded = (text: string): boolean => text.length <= MAX_TEXT_LENGTH && isPlain(text);
  const boundedRule = `must have at most ${MAX_TEXT_LENGTH} characters`;
  requireThat(isBounded(host), "hello.host", boundedRule);
  requireThat(isBounded(version), "hello.version", boundedRule);
  requireThat(isBounded(meshId), "hello.mesh_id", boundedRule);
  const { stuck = "", longLeaseMs = 0 } = hello;
  requireThat(isBounded(stuck), "hello.stuck", boundedRule);
  const { minMs, maxMs } = LEASE_LIMITS;
  requireThat(
    longLeaseMs === 0 || (longLeaseMs >= minMs && longLeaseMs <= maxMs),
    "hello.long_lease_ms",
    `must be ${minMs} to ${maxMs}, or 0 for the default`,
  );
}
