// Implements mesh.v1.ExternalWorkerService. Each worker's stream becomes a connection, which a relay links to
// the leader.
import type { Metadata, ServerDuplexStream } from "@grpc/grpc-js";
import { QueueError, requireThat } from "../../../contract/errors.js";
import {
  isWorkerName,
  isWorkerSession,
  SESSION_RULE,
  WORKER_NAME_RULE,
  isName,
  NAME_RULE,
} from "../../../contract/input/identifiers.js";
import { LEASE_LIMITS, SUBMISSION_LIMITS } from "../../../contract/input/request-limits.js";
import { isPlain } from "../../../contract/input/text-rule.js";
import {
  type ToWorker,
  type FromWorker,
  FALLBACK_TYPE,
  MAX_STREAM_WORKERS,
  BATCH_LIMITS,
  MAX_WORKER_SLOTS,
  MAX_WORKER_TYPES,
  MAX_HELD_ATTEMPTS,
  MAX_WORKER_QUEUES,
} from "../../../contract/worker-protocol.js";
import {
  type ExternalWorkerHello,
  type ExternalWorkerServiceServer,
  ExternalWorkerServiceService,
  type WorkRequest,
  type WorkResponse,
} from "../../../gen/mesh/v1/external_worker_service.js";
import type { TypeDefaults } from "../../../gen/mesh/v1/task.js";
import { checkSubmission } from "../../../contract/input/define-task.js";
import { requestOf } from "../../../contract/input/type-defaults.js";
import type { ServiceBinding } from "../../../rpc/transport/caller-identity.js";
import { MAX_ATTACH_MESSAGE_BYTES } from "../../../rpc/transport/fixed-limits.js";
import type { TransportLogger } from "../../../rpc/transport/status.js";
import type { QueueScope } from "../../../security/access/grants.js";
import { requireUsesIn } from "../scoping/caller.js";
import { callerScopeOf, onCallerScopeChange } from "../server/caller-scope.js";
import { limitRequestSize } from "../server/strict-decoding.js";
import { BidiStream, type StreamListener } from "../server/bidi-stream.js";
import { serveChannels, withChannels, type WorkerChannel } from "./worker-channels.js";

/** The node's end of a worker's stream. */
export interface WorkerConnection {
  /** Identifies the stream, if the worker has a numbered channel on it. */
  readonly sharedStream?: object | undefined;
  /** Whether writes are pending. Every message except a welcome must wait for the relay's `written`. */
  readonly isSending: boolean;
  /** Whether the worker may serve the queue. It learns nothing about tasks in other queues. */
  canServe(queue: string): boolean;
  send(message: ToWorker): void;
  /** Stops reading from the worker until `resume`. */
  pause(): void;
  resume(): void;
  /** Closes the stream with the status of `reason`. The relay's `onStreamEnd` is then called. */
  close(reason: QueueError): void;
}

/** Relays between one worker stream and the leader. */
export interface WorkerRelay {
  /** Receives each message after the first hello. */
  onMessage(message: FromWorker): void;
  /** Called when all pending messages have been written. */
  onWritten(): void;
  /** Called once, after which nothing can be sent. */
  onStreamEnd(): void;
}

export interface ExternalWorkerBackend {
  /** @throws QueueError to reject the worker */
  connect(hello: ExternalWorkerHello, connection: WorkerConnection): WorkerRelay;
}

export interface ExternalWorkerServiceOptions {
  readonly workers: ExternalWorkerBackend;
  readonly log: TransportLogger;
}

export function createExternalWorkerService(options: ExternalWorkerServiceOptions): ServiceBinding {
  const implementation: ExternalWorkerServiceServer = {
    work: (call) => serveStream(call, options),
  };
  const work = withChannels(ExternalWorkerServiceService.work);
  const definition = limitRequestSize({ work }, MAX_ATTACH_MESSAGE_BYTES);
  return { definition, implementation };
}

function serveStream(
  call: ServerDuplexStream<WorkRequest, WorkResponse>,
  { workers, log }: ExternalWorkerServiceOptions,
): void {
  const scopeListeners = new Set<() => void>();
  onCallerScopeChange(call.metadata, () => {
    for (const listener of scopeListeners) listener();
  });
  serveChannels(new BidiStream(call, log), {
    peerLabel: "an external worker's",
    maxChannels: MAX_STREAM_WORKERS,
    encode: ExternalWorkerServiceService.work.responseSerialize,
    isChannelError: ({ code }) => code === "invalid_field" || code === "forbidden",
    open: (channel, isNumbered) =>
      serveWorker(channel, { call, workers, scopeListeners, isNumbered }),
  });
}

interface ChannelContext {
  readonly call: ServerDuplexStream<WorkRequest, WorkResponse>;
  readonly workers: ExternalWorkerBackend;
  readonly scopeListeners: Set<() => void>;
  readonly isNumbered: boolean;
}

function serveWorker(
  stream: WorkerChannel<WorkResponse>,
  { call, workers, scopeListeners, isNumbered }: ChannelContext,
): StreamListener<WorkRequest> {
  const withinScope = (hello: ExternalWorkerHello): ExternalWorkerHello => {
    const scope = callerScopeOf(call.metadata)?.queues ?? "all";
    const queues = queuesFor(hello.queues, scope);
    const within = scope === "all" ? [] : queues;
    for (const defaults of hello.defaults?.items ?? []) requireUsesIn(scope, defaults);
    const items = hello.defaults?.items.map((defaults) => ({ ...defaults, within }));
    return { ...hello, queues, defaults: items && { items } };
  };
  const connection: WorkerConnection = {
    sharedStream: isNumbered ? call : undefined,
    get isSending() {
      return stream.isSending;
    },
    canServe: servableQueues(call.metadata),
    send: (kind) => stream.send({ kind }),
    pause: () => call.pause(),
    resume: () => call.resume(),
    close: (reason) => stream.reject(reason),
  };
  let relay: WorkerRelay | undefined;
  let lastHello: ExternalWorkerHello | undefined;
  const onScopeChange = (): void => {
    if (lastHello === undefined || stream.isClosed) return;
    try {
      relay?.onMessage({ $case: "hello", value: withinScope(lastHello) });
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      stream.reject(error);
    }
  };
  scopeListeners.add(onScopeChange);
  return {
    onMessage: ({ kind }) => {
      // Ignore message kinds from a later version.
      if (kind === undefined || kind.$case === "batch" || kind.$case === "close") return;
      if (kind.$case === "hello") {
        checkWorkerHello(kind.value);
        lastHello = { ...kind.value, held: [] };
        kind.value = withinScope(kind.value);
      }
      if (relay !== undefined) {
        relay.onMessage(kind);
        return;
      }
      if (kind.$case !== "hello") {
        const message = "the first message of a stream must be a hello";
        throw new QueueError("invalid_field", message, { field: "hello" });
      }
      const newRelay = workers.connect(kind.value, connection);
      // It may have been closed meanwhile.
      if (stream.isClosed) newRelay.onStreamEnd();
      else relay = newRelay;
    },
    onWritten: () => relay?.onWritten(),
    onClose: () => {
      scopeListeners.delete(onScopeChange);
      relay?.onStreamEnd();
    },
  };
}

/**
 * Whether a worker's stream may hold attempts of a queue. A queue that leaves the token's scope gets no new
 * assignments, but the attempts that have started must still report their outcomes.
 */
export function servableQueues(metadata: Metadata): (queue: string) => boolean {
  const initial = callerScopeOf(metadata)?.queues ?? "all";
  if (initial === "all") return () => true;
  const allowed = new Set(initial);
  return (queue) => {
    if (allowed.has(queue)) return true;
    const current = callerScopeOf(metadata)?.queues ?? "all";
    if (current === "all" || current.has(queue)) allowed.add(queue);
    return allowed.has(queue);
  };
}

/** The requested queues. A worker that requests all of them gets those in its scope. */
function queuesFor(requested: string[], allowed: QueueScope): string[] {
  if (allowed === "all") return requested;
  const forbidden = requested.find((queue) => !allowed.has(queue));
  if (forbidden === undefined) return requested.length === 0 ? [...allowed] : requested;
  const message = `the worker may serve ${[...allowed].join(", ")}, but not ${forbidden}`;
  throw new QueueError("forbidden", message, { field: "hello.queues" });
}

// Validates an external worker's hello, which is untrusted input.

const MAX_TEXT_LENGTH = 256;

/** @throws QueueError "invalid_field", which names the field and what it must be */
function checkWorkerHello(hello: ExternalWorkerHello): void {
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
  const isValidName = (text: string): boolean =>
    text.length >= 1 && text.length <= typeLength && isPlain(text);
  const textRule = `must have 1 to ${typeLength} characters each, none of them a control character`;
  requireThat(types.every(isValidName), "hello.types", textRule);
  if (hello.fallback !== undefined) {
    const { except, exceptPrefix } = hello.fallback;
    const fallbackRule = `must include "${FALLBACK_TYPE}" if fallback is set`;
    requireThat(types.includes(FALLBACK_TYPE), "hello.types", fallbackRule);
    const exceptRule = `must name at most ${MAX_WORKER_TYPES} types`;
    requireThat(except.length <= MAX_WORKER_TYPES, "hello.fallback.except", exceptRule);
    requireThat(except.every(isValidName), "hello.fallback.except", textRule);
    const isPrefixValid = exceptPrefix === undefined || isValidName(exceptPrefix);
    requireThat(isPrefixValid, "hello.fallback.exceptPrefix", textRule);
  }
  const declared = hello.defaults?.items ?? [];
  const declaredTypes = new Set(declared.map(({ type }) => type));
  const areOwn =
    declaredTypes.size === declared.length && declared.every(({ type }) => types.includes(type));
  requireThat(areOwn, "hello.defaults", "must have at most one item for each of hello.types");
  declared.forEach(checkDefaults);
  requireThat(labels.length <= maxLabels, "hello.labels", `must be at most ${maxLabels}`);
  requireThat(labels.every(isValidName), "hello.labels", textRule);
  const hasOnlyLabel = hello.onlyLabel === undefined || labels.includes(hello.onlyLabel);
  requireThat(hasOnlyLabel, "hello.onlyLabel", "must be one of hello.labels");
  const queuesRule = `must name at most ${MAX_WORKER_QUEUES} queues`;
  requireThat(queues.length <= MAX_WORKER_QUEUES, "hello.queues", queuesRule);
  requireThat(queues.every(isName), "hello.queues", `${NAME_RULE} (each name)`);
  checkBatchTypes(hello);
  const maxHeld = MAX_HELD_ATTEMPTS + (hello.batchTypes === undefined ? 0 : 2 * BATCH_LIMITS.tasks);
  requireThat(held.length <= maxHeld, "hello.held", `must name at most ${maxHeld} attempts`);
  const isValidText = (text: string): boolean => text.length <= MAX_TEXT_LENGTH && isPlain(text);
  const lengthRule = `must have at most ${MAX_TEXT_LENGTH} characters`;
  requireThat(isValidText(host), "hello.host", lengthRule);
  requireThat(isValidText(version), "hello.version", lengthRule);
  requireThat(isValidText(meshId), "hello.mesh_id", lengthRule);
  const { stuck = "", longLeaseMs = 0 } = hello;
  requireThat(isValidText(stuck), "hello.stuck", lengthRule);
  const { minMs, maxMs } = LEASE_LIMITS;
  requireThat(
    longLeaseMs === 0 || (longLeaseMs >= minMs && longLeaseMs <= maxMs),
    "hello.long_lease_ms",
    `must be ${minMs} to ${maxMs}, or 0 for the default`,
  );
}

function checkBatchTypes({ batchTypes, types, slots }: ExternalWorkerHello): void {
  const field = "hello.batch_types";
  const undeclared = new Set(batchTypes && types.filter((type) => type !== FALLBACK_TYPE));
  const maxSize = Math.min(BATCH_LIMITS.size, Math.floor(BATCH_LIMITS.tasks / slots));
  for (const { type, size, waitMs } of batchTypes?.items ?? []) {
    requireThat(undeclared.delete(type), field, "must have at most one item for each named type");
    const sizeRule = `must have a size of 1 to ${maxSize} with ${slots} slots`;
    requireThat(size >= 1 && size <= maxSize, field, sizeRule);
    const waitRule = `must have a wait_ms of at most ${BATCH_LIMITS.waitMs}`;
    requireThat(waitMs <= BATCH_LIMITS.waitMs, field, waitRule);
  }
}

function checkDefaults(defaults: TypeDefaults): void {
  try {
    checkSubmission(requestOf(defaults));
  } catch (error) {
    if (!(error instanceof QueueError)) throw error;
    const message = `the definition of ${JSON.stringify(defaults.type)} is invalid: ${error.message}`;
    throw new QueueError("invalid_field", message, { field: "hello.defaults" });
  }
}

// Decides who may take over an external worker's session. Its ID, made of its name and session, is visible to
// anyone who can see its tasks. Without this check, a caller with fewer queues could take over its stream and
// its running tasks.

/**
 * A new stream must serve at least the queues of the previous one.
 * @param previousQueues the previous stream's queues; empty means all
 * @throws QueueError "forbidden"
 */
export function checkTakeover(
  { queues }: { readonly queues: readonly string[] },
  previousQueues: readonly string[],
): void {
  if (queues.length === 0) return;
  if (previousQueues.length === 0 || previousQueues.some((queue) => !queues.includes(queue)))
    throw foreignSessionError();
}

export function foreignSessionError(): QueueError {
  const message =
    "the session belongs to a worker that also serves other queues: start a new session";
  return new QueueError("forbidden", message, { field: "hello.session" });
}
