// Takes one submission through its defaults, the middleware and validation, and sends it in the order of its key.
import { differences } from "../../contract/resources/duplicates.js";
import type { MeshClient } from "../../rpc/calls/mesh-client.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import type { SubmitOptions, TaskTypes } from "../../contract/task-types/index.js";
import { withDefaults } from "../../contract/task-types/define-tasks.js";
import { TaskHandle } from "./task-handle.js";
import { toClientError, invalidField } from "../../rpc/calls/client-errors.js";
import { Delivery, type CallOptions, type OpenCalls } from "./open-calls.js";
import { isObject } from "../../rpc/calls/option-rules.js";
import { serializeTaskData, submissionOf } from "../../rpc/calls/submission.js";
import { KeyOrder, type KeyTicket } from "./key-order.js";

import type { TaskResults } from "./task-results.js";

export const SUBMISSION_TIMEOUT_DETAIL = "the task may or may not have been accepted";

/** A submission before validation. `options` includes the defaults of its type. */
export interface OutgoingTask {
  readonly type: string;
  readonly data: unknown;
  readonly options: SubmitOptions;
}

/** Wraps each task of `submit` and `submitMany`. Pass a modified copy to `next` to change the task. */
export type ClientMiddleware = (
  task: OutgoingTask,
  next: (task?: OutgoingTask) => Promise<TaskHandle>,
) => Promise<TaskHandle>;

/** Sends a task that has passed the middleware. */
type Transmit = (task: OutgoingTask) => Promise<TaskHandle>;

export interface SubmitterParts {
  readonly mesh: MeshClient;
  readonly calls: OpenCalls;
  readonly results: TaskResults;
  readonly types: TaskTypes | undefined;
  readonly middleware: readonly ClientMiddleware[];
}

export class TaskSubmitter {
  readonly mesh: MeshClient;
  readonly calls: OpenCalls;
  readonly #results: TaskResults;
  readonly #types: TaskTypes | undefined;
  readonly #middleware: readonly ClientMiddleware[];
  readonly #keyOrder = new KeyOrder();

  constructor({ mesh, calls, results, types, middleware }: SubmitterParts) {
    this.mesh = mesh;
    this.calls = calls;
    this.#results = results;
    this.#types = types;
    this.#middleware = middleware;
  }

  get hasMiddleware(): boolean {
    return this.#middleware.length > 0;
  }

  async submit(
    type: string,
    data: unknown,
    options: SubmitOptions,
    call: CallOptions,
  ): Promise<TaskHandle> {
    const ticket = this.reserveKeyOrder(type, options);
    let delivery: Delivery | undefined;
    try {
      return await this.calls.run(
        call,
        (openCall) => this.send(type, data, options, (delivery = new Delivery(openCall)), ticket),
        SUBMISSION_TIMEOUT_DETAIL,
      );
    } catch (error) {
      throw delivery?.unsentError(error) ?? error;
    } finally {
      ticket?.release();
    }
  }

  handleOf(request: SubmitTaskRequest, { task, created }: SubmitTaskResponse): TaskHandle {
    const { type } = request;
    const id = task?.id ?? "";
    const result = (call: CallOptions): Promise<unknown> => this.#results.resultOf(type, id, call);
    if (created || task === undefined) return new TaskHandle(id, created, result);
    return new TaskHandle(id, false, result, differences(task, request));
  }

  reserveKeyOrder(type: string, options: SubmitOptions): KeyTicket | undefined {
    const mayReorder = this.#types !== undefined || this.hasMiddleware;
    if (!mayReorder || !isObject(options)) return undefined;
    const key = this.keyOf(type, options) ?? options.debounce?.key;
    return typeof key === "string" ? this.#keyOrder.reserve(key) : undefined;
  }

  keyOf(type: string, options: SubmitOptions): string | undefined {
    return options.concurrencyKey ?? this.#types?.[type]?.defaults?.concurrencyKey;
  }

  send(
    type: string,
    data: unknown,
    rawInput: SubmitOptions,
    delivery: Delivery,
    ticket: KeyTicket | undefined,
  ): Promise<TaskHandle> {
    return this.throughMiddleware(type, data, rawInput, async (task) => {
      const request = await this.requestOf(task);
      if (ticket !== undefined) await ticket.ready;
      const response = delivery.call.write((writer) =>
        this.mesh.submit(Object.assign(request, { writer }), delivery),
      );
      ticket?.release();
      return this.handleOf(request, await response);
    });
  }

  throughMiddleware(
    type: string,
    data: unknown,
    rawInput: SubmitOptions,
    transmit: Transmit,
  ): Promise<TaskHandle> {
    const task = { type, data, options: withDefaults(this.#types?.[type], rawInput) };
    return this.#middleware.length === 0 ? transmit(task) : this.#intercept(0, task, transmit);
  }

  async #intercept(index: number, task: OutgoingTask, transmit: Transmit): Promise<TaskHandle> {
    const middleware = this.#middleware[index];
    if (middleware === undefined) {
      return transmit(task).catch((error: unknown) => {
        throw toClientError(error);
      });
    }
    const handle = await middleware(task, (changed = task) =>
      this.#intercept(index + 1, changed, transmit),
    );
    if (!isObject(handle)) throw invalidField("middleware", "must return the result of next()");
    return handle;
  }

  /** @throws RefusedError "invalid_field" */
  async requestOf({ type, data, options }: OutgoingTask): Promise<SubmitTaskRequest> {
    const text = await serializeTaskData(data, this.#types?.[type]);
    return submissionOf(type, text, options, this.#types);
  }
}
