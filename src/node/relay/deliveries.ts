// Queues the tasks that are assigned to an external worker but not yet sent, because their definition is
// missing or the stream is busy. One message is sent at a time, so that leases get through.
import { MAX_VALUE_BYTES } from "../../contract/input/value-limits.js";
import { approximateTaskBytes } from "../../contract/input/request-limits.js";
import { withHandlerFields } from "../../contract/resources/submission.js";
import type { TaskAssignments, TaskToRun } from "../../gen/mesh/v1/external_worker_service.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import { decryptDefinition } from "../../security/encryption/decrypt.js";
import { DecryptionError, EMPTY_KEYRING, type Keyring } from "../../security/encryption/keyring.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { DefinitionQueue, type DefinitionSources } from "../../worker/agent/definition-queue.js";

/** Maximum characters per message. gRPC's default limit is 4 MiB. */
const MAX_MESSAGE_LENGTH = 524_288;
/** The limit starts here on each stream and doubles, so that a proxy's limit lets some tasks through. */
const INITIAL_MESSAGE_LENGTH = 32_768;
/** Maximum tasks in one message, because their metadata and dependencies also take space. */
const MAX_TASKS_PER_MESSAGE = 200;

export interface DeliveriesOptions extends DefinitionSources {
  /** Whether a write is pending. `flush` is called when it finishes. */
  readonly isSending: () => boolean;
  readonly send: (message: TaskAssignments) => void;
  /** Called for an attempt that cannot be decrypted, and so is not sent. */
  readonly reject: (running: RunningTask, reason: DecryptionError) => void;
  /** Called for a prefetched task that could not be sent in time. */
  readonly handBack: (running: RunningTask) => void;
  /** Whether a key or a limit waits for the handler of a task. Default: none does. */
  readonly keepsSlot?: ((assignment: RunningTask["assignment"]) => boolean) | undefined;
  /** Default: definitions are not encrypted. */
  readonly keyring?: Keyring | undefined;
  readonly logger: Pick<Logger, "debug" | "info">;
}

export class Deliveries extends DefinitionQueue {
  readonly #options: DeliveriesOptions;
  #maxLength = INITIAL_MESSAGE_LENGTH;

  constructor(options: DeliveriesOptions) {
    super({ ...options, onReady: () => this.flush() });
    this.#options = options;
  }

  /** Sends one message, if it can. */
  flush(): void {
    if (this.size === 0 || this.#options.isSending()) return;
    const batch: TaskToRun[] = [];
    let length = 0;
    let drained: boolean | undefined;
    this.drain((running, stored) => {
      length += approximateTaskBytes(stored);
      if (batch.length > 0 && (length > this.#maxLength || batch.length >= MAX_TASKS_PER_MESSAGE))
        return false;
      ({ drained } = running.assignment);
      const definition = this.#decrypt(running, stored);
      if (definition !== undefined)
        batch.push(
          taskToRun(running, definition, this.#options.keepsSlot?.(running.assignment) === true),
        );
      return true;
    });
    this.#maxLength = Math.min(MAX_MESSAGE_LENGTH, 2 * this.#maxLength);
    if (batch.length > 0)
      this.#options.send({ tasks: batch, drained, hasMore: this.size > 0 || undefined });
  }

  override stop(): void {
    super.stop();
    this.clear();
  }

  #decrypt(running: RunningTask, definition: TaskDefinition): TaskDefinition | undefined {
    const { keyring = EMPTY_KEYRING, reject } = this.#options;
    try {
      return decryptDefinition(definition, keyring);
    } catch (error) {
      if (!(error instanceof DecryptionError)) throw error;
      reject(running, error);
      return undefined;
    }
  }
}

function taskToRun(
  { assignment, fence }: RunningTask,
  definition: TaskDefinition,
  keepsSlot: boolean,
): TaskToRun {
  const { taskId, attempt, maxAttempts, deadlineAtMs } = assignment;
  const { type, data, timeoutMs, traceparent, tracestate, after } = definition;
  return withHandlerFields(definition, {
    taskId,
    fence,
    attempt,
    maxAttempts,
    deadlineAtMs,
    type,
    data,
    timeoutMs,
    traceparent,
    tracestate,
    after,
    createdAtMs: definition.createdAtMs,
    backoff: definition.backoff,
    maxResultBytes: MAX_VALUE_BYTES,
    // A listed task is marked as edited if it has variables or children, which its worker must read as well.
    resumed: assignment.resumed ?? (assignment.place === undefined ? undefined : definition.edited),
    ordered: keepsSlot ? true : undefined,
    batch: assignment.batch,
    prefetched: assignment.behindSlots === undefined ? undefined : true,
  });
}
