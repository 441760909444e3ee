// The connection to the mesh that the BullMQ objects of one factory share.
import pRetry from "p-retry";
import type { RequestOf, ResponseOf, UnaryName } from "../../contract/operations.js";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import type { GetClusterResponse } from "../../gen/mesh/v1/cluster_service.js";
import type { QueryQueueRequest, QueryResult } from "../../gen/mesh/v1/query.js";
import type { Transaction, TransactionResult } from "../../gen/mesh/v1/transaction.js";
import { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";
import { MAX_WAITING_DATA_BYTES, MAX_WAITING_ITEMS } from "../../rpc/calls/batcher.js";
import { toClientError, TaskmeshError, UnavailableError } from "../../rpc/calls/client-errors.js";
import { DEFAULT_RETRY_AFTER_MS, HEALTH_RETRY_MS } from "../../rpc/calls/fixed-limits.js";
import { validateOptions, type Rule } from "../../rpc/calls/option-rules.js";
import { MAX_RETRY_MS, TransactionSender } from "../../rpc/calls/transaction-sender.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { newOperation } from "../../rpc/transport/operation-id.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import type { Connection } from "../client/client.js";
import { lazyConnection, prepareConnection, type PreparedConnection } from "../client/connect.js";
import { MAX_TIMEOUT_MS } from "../client/fixed-limits.js";
import type { MeshAddress } from "../client/mesh-location.js";
import { CALL_RULES } from "../client/open-calls.js";
import {
  CONNECTION_RULES,
  type ConnectionOptions,
  resolveConnection,
} from "../client/connection-options.js";
import type { Credentials } from "../client/credentials.js";
import { connectionClosed } from "./errors.js";
import { SenderPool } from "./sender-pool.js";
import { SharedWatch } from "./shared-watch.js";

/** Connection options, as for a client. */
export type SessionOptions = ConnectionOptions & {
  /**
   * How long a call is retried while the mesh is unavailable, in milliseconds. The calls of an active job are
   * retried for ten minutes. Default: 10,000, plus any time for which the mesh waits for Redis.
   */
  readonly timeoutMs?: number | undefined;
};

const RULES = {
  ...CONNECTION_RULES,
  priority: [() => false, "is no longer supported: remove it, and jobs run by their own priority"],
  timeoutMs: CALL_RULES.timeoutMs,
} satisfies Record<string, Rule>;

/** @throws RefusedError "invalid_field" */
export function checkOptions(options: SessionOptions): void {
  validateOptions(RULES, options);
  resolveConnection(options);
}

export function hasCode(error: unknown, ...codes: readonly string[]): error is TaskmeshError {
  return error instanceof TaskmeshError && codes.includes(error.code);
}

/** Applications start thousands of calls at once, which Redis queues and a node would reject. */
const MAX_CALLS = 256;
const DEFAULT_TIMEOUT_MS = 10_000;
export const RETRY = { retries: Infinity, minTimeout: 100, maxTimeout: 500 };

type CallName = Exclude<UnaryName, "submitTask" | "submitTasks">;

export class Session {
  readonly timeoutMs: number;
  readonly clock = new MeshClock();
  readonly watch = new SharedWatch((...args) => this.#connection.mesh.watch(...args));
  /** Private, so that inspecting a queue or a job does not print the credentials. */
  readonly #target: MeshAddress & Credentials;
  readonly #connection: Connection;
  readonly #callSlots = new WeightedSemaphore(MAX_CALLS);
  readonly #senders: SenderPool;
  #openCalls = 0;
  #openBytes = 0;
  #refCount = 0;
  #isClosed = false;
  #ready: Promise<void> | undefined;
  #firstQuery: Promise<unknown> | undefined;
  #prepared: Promise<PreparedConnection> | undefined;

  constructor(options: SessionOptions) {
    this.timeoutMs = options.timeoutMs ?? DEFAULT_TIMEOUT_MS;
    this.#target = resolveConnection(options);
    this.#connection = lazyConnection(this.#target, options.timeoutMs);
    const { outage } = this.#connection.mesh;
    this.#senders = new SenderPool(
      () =>
        new TransactionSender((request, requestBytes) => {
          const limits = { retryForMs: 0, requestBytes };
          const call = () => this.#connection.mesh.call("transact", request, limits);
          return this.#observingClock(this.#run(call));
        }, outage),
      outage,
    );
  }

  /** The rank of a task for a job's priority. A job without a priority starts first. */
  rankOf(priority: number | null | undefined): number {
    const rank = priority || 0;
    if (Number.isInteger(rank) && rank >= 0 && rank <= TRANSACTION_LIMITS.rank) return rank;
    throw new TypeError(`priority must be an integer from 0 to 2097151, but is ${rank}`);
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
      if (this.#refCount > 0 || this.#isClosed) return;
      this.#isClosed = true;
      this.#connection.stop();
      (await this.#prepared?.catch(() => undefined))?.credentials.close();
    };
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

  /** The leader's view of the mesh. Unlike other calls, it does not wait out an outage. */
  probe(): Promise<GetClusterResponse> {
    const [request, limits] = [{ withoutCounts: true }, { retryForMs: HEALTH_RETRY_MS }];
    return this.#run(() => this.#connection.mesh.call("getCluster", request, limits));
  }

  /** Resolves once a response has reported the mesh's time, which a delay needs. Undefined if one already has. */
  clockReady(name: string): Promise<unknown> | undefined {
    if (this.clock.isKnown) return undefined;
    const request = { name, queries: [], variablePrefix: "" };
    return (this.#firstQuery ??= this.query(request).finally(() => (this.#firstQuery = undefined)));
  }

  /** The nodes and credentials for the streams of workers. */
  prepareConnection(): Promise<PreparedConnection> {
    return (this.#prepared ??= prepareConnection(this.#target));
  }

  /** Limits the calls that accumulate while the mesh waits for Redis. At other times, a burst may have any size. */
  admit<T>(bytes: number, call: () => Promise<T>): Promise<T> {
    const isFull =
      this.#openCalls >= MAX_WAITING_ITEMS || this.#openBytes >= MAX_WAITING_DATA_BYTES;
    if (isFull && this.#connection.mesh.outage.isWaiting) {
      const message = "not accepted: too many calls are waiting for Redis";
      return Promise.reject(
        new UnavailableError("overloaded", message, { retryAfterMs: DEFAULT_RETRY_AFTER_MS }),
      );
    }
    const result = call();
    const release = (): void => {
      this.#openCalls -= 1;
      this.#openBytes -= bytes;
    };
    this.#openCalls += 1;
    this.#openBytes += bytes;
    result.then(release, release);
    return result;
  }

  async call<Name extends CallName>(
    name: Name,
    request: RequestOf<Name>,
  ): Promise<ResponseOf<Name>> {
    let isAdmitted = this.#callSlots.tryAcquire(1);
    while (!isAdmitted) isAdmitted = await this.#callSlots.acquire(1, MAX_TIMEOUT_MS);
    const { mesh } = this.#connection;
    const startedAtMs = performance.now();
    try {
      return await pRetry(() => this.#run(() => mesh.call(name, request)), {
        ...RETRY,
        shouldRetry: ({ error }) =>
          hasCode(error, "redis_unavailable") &&
          mesh.outage.leftMs(startedAtMs, this.timeoutMs) > 0,
      });
    } finally {
      this.#callSlots.release(1);
    }
  }

  async query(request: QueryQueueRequest): Promise<QueryResult[]> {
    return (await this.#observingClock(this.call("queryQueue", request))).results;
  }

  /**
   * Queues a transaction synchronously, and rejects if it is invalid.
   * @param isPatient retries for as long as the mesh can detect a repeat, instead of `timeoutMs`
   * @param orderKey it applies after the earlier transactions with this key
   */
  async transact(
    transaction: Transaction,
    isPatient: boolean,
    orderKey = transaction.queue,
  ): Promise<TransactionResult> {
    const result = await this.#senders.send(
      orderKey,
      transaction,
      isPatient ? MAX_RETRY_MS : this.timeoutMs,
    );
    if (result.rejected !== undefined) throw toClientError(new MeshRejection(result.rejected));
    return result;
  }

  /** Makes a call that takes effect once, however often it is sent. */
  change<Name extends CallName>(
    name: Name,
    request: Omit<RequestOf<Name>, "operation">,
  ): Promise<ResponseOf<Name>> {
    return this.call(name, { ...request, operation: newOperation(Date.now()) } as RequestOf<Name>);
  }

  async #observingClock<T extends { readonly nowMs: number }>(call: Promise<T>): Promise<T> {
    const sentAtMs = monotonicMs();
    const response = await call;
    this.clock.observe(response.nowMs, sentAtMs);
    return response;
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

// Converts local time to log time, so that delays are correct even if the clocks differ.

/** A smaller change is ignored, because a changing correction would reorder jobs that are due together. */
const TOLERANCE_MS = 500;

class MeshClock {
  /** Log time minus monotonic time, and the margin of error of that offset. */
  #sample: { readonly originMs: number; readonly errorMs: number } | undefined;
  #correctionMs = 0;

  get isKnown(): boolean {
    return this.#sample !== undefined;
  }

  /** @param sentAtMs when the request was sent, on the monotonic clock */
  observe(meshNowMs: number, sentAtMs: number): void {
    const errorMs = (monotonicMs() - sentAtMs) / 2;
    this.#sample = { originMs: meshNowMs - (sentAtMs + errorMs), errorMs };
  }

  meshTimeOf(localMs: number): number {
    if (this.#sample !== undefined) {
      const { originMs, errorMs } = this.#sample;
      const aheadMs = Math.round(originMs + monotonicMs() - Date.now());
      if (Math.abs(aheadMs - this.#correctionMs) > TOLERANCE_MS + errorMs)
        this.#correctionMs = aheadMs;
    }
    return Math.ceil(localMs) + this.#correctionMs;
  }
}
