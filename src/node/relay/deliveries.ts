// What the log has assigned to an external worker and it has not been sent yet: the definition of the task
// is still to come, or something else is being sent. One message goes at a time, so that leases get through.
import { withHandlerFields } from "../../contract/resources/submission.js";
import { PassingMap } from "../../platform/collections/passing-map.js";
import type { TaskToRun } from "../../gen/mesh/v1/external_worker_service.js";
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import type { DefinitionCache } from "../../queue/state/definition-cache.js";
import { openedDefinition } from "../../security/encryption/opened.js";
import { CannotOpen, NO_SEALS, type Seals } from "../../security/encryption/seals.js";
import type { Logger } from "../../platform/telemetry/logger.js";

/** Text of one message, in characters: gRPC takes 4 MiB where nobody says otherwise. */
const MESSAGE_LENGTH = 524_288;
/** Definitions that are read from Redis together, each with data of up to 1 MiB. */
const FETCHED_AT_ONCE = 16;
/** Wait before definitions are asked of Redis again. */
const FETCH_RETRY_MS = 250;

export interface DeliveriesOptions {
  readonly definitions: Pick<DefinitionCache, "get">;
  /** Definitions that are not in the log's recent part; throws while Redis is down. */
  readonly fetchDefinitions: (
    ids: readonly string[],
  ) => Promise<ReadonlyMap<string, TaskDefinition>>;
  /** Something is being sent; `flush` follows. */
  readonly mustWait: () => boolean;
  readonly send: (tasks: TaskToRun[]) => void;
  /** The worker is not sent the attempt. */
  readonly refuse: (running: RunningTask, reason: CannotOpen) => void;
  /** Default: nothing of definitions is sealed. */
  readonly seals?: Seals | undefined;
  readonly logger: Pick<Logger, "debug" | "info">;
}

export class Deliveries {
  readonly #options: DeliveriesOptions;
  /** By task; bounded by the worker's slots. */
  readonly #tasks = new PassingMap<string, RunningTask>();
  /** Of tasks that wait here: read from Redis, and not sent yet. */
  readonly #fetched = new Map<string, TaskDefinition>();
  #retry: NodeJS.Timeout | undefined;
  #fetching = false;
  #stopped = false;

  constructor(options: DeliveriesOptions) {
    this.#options = options;
  }

  add(running: RunningTask): void {
    this.#tasks.set(running.assignment.taskId, running);
  }

  /** False where the worker has been sent the attempt, or it was never here. */
  drop({ assignment: { taskId }, fence }: RunningTask): boolean {
    return this.#tasks.get(taskId)?.fence === fence && this.#take(taskId);
  }

  clear(): void {
    this.#tasks.clear();
    this.#fetched.clear();
  }

  /** Sends what can be sent now. */
  flush(): void {
    if (this.#tasks.size === 0 || this.#stopped || this.#options.mustWait()) return;
    const missing = this.#sendKnown();
    if (missing.length > 0 && this.#fetched.size === 0) {
      void this.#fetch(missing.slice(0, FETCHED_AT_ONCE));
    }
  }

  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#retry);
    this.clear();
  }

  #take(taskId: string): boolean {
    this.#fetched.delete(taskId);
    return this.#tasks.delete(taskId);
  }

  /** One message of them. @returns tasks whose definition is not known */
  #sendKnown(): string[] {
    const missing: string[] = [];
    const batch: TaskToRun[] = [];
    let length = 0;
    for (const [taskId, running] of this.#tasks) {
      const known = this.#options.definitions.get(taskId) ?? this.#fetched.get(taskId);
      if (known === undefined) {
        missing.push(taskId);
        continue;
      }
      length += known.data.length;
      if (batch.length > 0 && length > MESSAGE_LENGTH) break;
      this.#take(taskId);
      const definition = this.#opened(running, known);
      if (definition !== undefined) batch.push(taskToRun(running, definition));
    }
    if (batch.length > 0) this.#options.send(batch);
    return missing;
  }

  #opened(running: RunningTask, definition: TaskDefinition): TaskDefinition | undefined {
    const { seals = NO_SEALS, refuse } = this.#options;
    try {
      return openedDefinition(definition, seals);
    } catch (error) {
      if (!(error instanceof CannotOpen)) throw error;
      refuse(running, error);
      return undefined;
    }
  }

  async #fetch(ids: readonly string[]): Promise<void> {
    if (this.#fetching) return;
    this.#fetching = true;
    let found: ReadonlyMap<string, TaskDefinition> = new Map();
    try {
      found = await this.#options.fetchDefinitions(ids);
    } catch (error) {
      this.#options.logger.debug(
        { err: error },
        "cannot read task definitions: Redis is unavailable",
      );
    }
    this.#fetching = false;
    if (this.#stopped) return;
    for (const [taskId, definition] of found) {
      if (this.#tasks.has(taskId)) this.#fetched.set(taskId, definition);
    }
    if (this.#fetched.size > 0) {
      this.flush();
      return;
    }
    clearTimeout(this.#retry);
    this.#retry = setTimeout(() => this.flush(), FETCH_RETRY_MS);
  }
}

function taskToRun({ assignment, fence }: RunningTask, definition: TaskDefinition): TaskToRun {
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
  });
}
