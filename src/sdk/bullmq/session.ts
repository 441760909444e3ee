// The connection to the mesh that the BullMQ objects of one factory share.
import type { RequestOf, ResponseOf, UnaryName } from "../../contract/operations.js";
import type { Queue } from "../../gen/mesh/v1/queue_service.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { toClientError, TaskmeshError } from "../../rpc/calls/client-errors.js";
import { validateOptions, type Rule } from "../../rpc/calls/option-rules.js";
import type { WatchRequest, WatchStep } from "../../rpc/calls/task-watch.js";
import { newOperation } from "../../rpc/transport/operation-id.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import type { Connection } from "../client/client.js";
import { lazyConnection, prepareConnection, type PreparedConnection } from "../client/connect.js";
import { MAX_TIMEOUT_MS } from "../client/fixed-limits.js";
import { checkLocation, type MeshPlace } from "../client/mesh-location.js";
import { CALL_RULES } from "../client/open-calls.js";
import { CREDENTIAL_RULES, type Proofs } from "../client/credentials.js";
import { connectionClosed } from "./errors.js";
import { MeshClock } from "./mesh-clock.js";

/** Connection options, as for a client, and the mapping of priorities. */
export type BackendOptions = MeshPlace &
  Proofs & {
    /**
     * Maps a job's priority to one of the nine levels, from 1 (first) to 9. Jobs on one level run in the order
     * in which they were added. Default: 1 to 9 are unchanged, and any other priority is rejected.
     */
    readonly priority?: ((priority: number) => number) | undefined;
    /** How long a call is retried while the mesh is unavailable, in milliseconds. Default: 10,000. */
    readonly timeoutMs?: number | undefined;
  };

const ANY: Rule = [() => true, ""];
const RULES = {
  nodes: ANY,
  gateway: ANY,
  registry: ANY,
  priority: [(value) => typeof value === "function", "must be a function that returns 1 to 9"],
  timeoutMs: CALL_RULES.timeoutMs,
  ...CREDENTIAL_RULES,
} satisfies Record<string, Rule>;

/** @throws RefusedError "invalid_field" */
export function checkOptions(options: BackendOptions): void {
  validateOptions(RULES, options);
  checkLocation(options);
}

export function hasCode(error: unknown, ...codes: readonly string[]): error is TaskmeshError {
  return error instanceof TaskmeshError && codes.includes(error.code);
}

/** Applications start thousands of calls at once, which Redis queues and a node would reject. */
const MAX_CALLS = 256;

type CallName = Exclude<UnaryName, "submitTask" | "submitTasks">;

export class Session {
  readonly options: BackendOptions;
  readonly clock = new MeshClock();
  readonly #connection: Connection;
  readonly #callSlots = new WeightedSemaphore(MAX_CALLS);
  readonly #inFlight = new Set<Promise<unknown>>();
  #refCount = 0;
  #isClosed = false;
  #ready: Promise<void> | undefined;
  #prepared: Promise<PreparedConnection> | undefined;

  constructor(options: BackendOptions) {
    this.options = options;
    this.#connection = lazyConnection(options);
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /**
   * Takes a reference to the connection, and returns the function that releases it. Releasing the last one
   * closes the connection.
   */
  acquire(): () => Promise<void> {
    this.#refCount += 1;
    return async () => {
      this.#refCount -= 1;
      while (this.#refCount === 0 && this.#inFlight.size > 0)
        await Promise.allSettled(this.#inFlight);
      if (this.#refCount > 0 || this.#isClosed) return;
      this.#isClosed = true;
      this.#connection.stop();
      (await this.#prepared?.catch(() => undefined))?.credentials.close();
    };
  }

  /** Keeps the connection open until the work has finished. */
  track<T>(work: Promise<T>): Promise<T> {
    const done = (): boolean => this.#inFlight.delete(work);
    this.#inFlight.add(work);
    work.then(done, done);
    return work;
  }

  /** Resolves once a node has responded. After a failure, the next call tries again. */
  ready(): Promise<void> {
    return (this.#ready ??= this.#run(() => this.#connection.mesh.fetchMembers()).catch(
      (error: unknown) => {
        this.#ready = undefined;
        throw error;
      },
    ));
  }

  /** The nodes and credentials for the streams of workers. */
  prepareConnection(): Promise<PreparedConnection> {
    return (this.#prepared ??= prepareConnection(this.options));
  }

  async call<Name extends CallName>(
    name: Name,
    request: RequestOf<Name>,
  ): Promise<ResponseOf<Name>> {
    let isAdmitted = this.#callSlots.tryAcquire(1);
    while (!isAdmitted) isAdmitted = await this.#callSlots.acquire(1, MAX_TIMEOUT_MS);
    try {
      return await this.#run(() => this.#connection.mesh.call(name, request));
    } finally {
      this.#callSlots.release(1);
    }
  }

  /** Also updates `clock` from the response. */
  async getQueue(name: string, linearizable: boolean): Promise<Queue> {
    const sentAtMs = monotonicMs();
    const { queue, nowMs } = await this.call("getQueue", { name, linearizable });
    if (nowMs !== undefined) this.clock.observe(nowMs, sentAtMs);
    return requirePresent(queue);
  }

  /** Makes a call that takes effect once, however often it is sent. */
  change<Name extends CallName>(
    name: Name,
    request: Omit<RequestOf<Name>, "operation">,
  ): Promise<ResponseOf<Name>> {
    return this.call(name, { ...request, operation: newOperation(Date.now()) } as RequestOf<Name>);
  }

  submit(request: SubmitTaskRequest): Promise<SubmitTaskResponse> {
    return this.#run(() => this.#connection.mesh.submit(request));
  }

  watch(request: WatchRequest, signal: AbortSignal): AsyncIterable<WatchStep> {
    return this.#connection.mesh.watch(request, signal);
  }

  async #run<T>(call: () => Promise<T>): Promise<T> {
    if (this.#isClosed) throw connectionClosed();
    try {
      return await call();
    } catch (error) {
      // Invalid credentials are detected on the first call. Report them as the cause of every later failure.
      this.#connection.calls.closing.throwIfAborted();
      throw toClientError(error);
    }
  }
}
