// Waits for tasks to finish, and reads their results.
import { payload } from "../../contract/resources/fields.js";
import type { MeshClient } from "../../rpc/calls/mesh-client.js";
import { type Task as WireTask, TaskStatus as WireStatus } from "../../gen/mesh/v1/task.js";
import { checkValue } from "../../contract/task-types/standard-schema.js";
import type { TaskTypes } from "../../contract/task-types/index.js";
import { invalidField, RefusedError, TaskFailedError } from "../../rpc/calls/client-errors.js";
import { type CallOptions, type OpenCall, type OpenCalls } from "./open-calls.js";
import { requireString } from "../../rpc/calls/option-rules.js";
import { taskFrom } from "../../contract/task-types/task.js";

import { setTimeout as sleep } from "node:timers/promises";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { LONG_POLL_MS, POLL_MS } from "./fixed-limits.js";
import { isTerminal } from "../../contract/resources/task.js";

/** If the nodes do not allow a wait this long, the client polls instead. */
const MIN_WAIT_MS = 1_000;

export class TaskResults {
  readonly #mesh: MeshClient;
  readonly #calls: OpenCalls;
  readonly #types: TaskTypes | undefined;

  constructor(mesh: MeshClient, calls: OpenCalls, types: TaskTypes | undefined) {
    this.#mesh = mesh;
    this.#calls = calls;
    this.#types = types;
  }

  async finished(id: string, call: CallOptions): Promise<WireTask> {
    requireString("id", id);
    const timeoutDetail = `task ${id} has not finished and is unaffected`;
    return this.#calls.wait(
      call,
      ({ limits }) => waitForFinish(this.#mesh, id, limits),
      timeoutDetail,
    );
  }

  async resultOf(type: string, id: string, call: CallOptions): Promise<unknown> {
    const task = await this.finished(id, call);
    if (task.status !== WireStatus.COMPLETED) throw new TaskFailedError(taskFrom(task));
    if (task.unopened !== undefined) {
      const message = `task ${id} completed, but its result cannot be read: ${task.unopened}`;
      throw new RefusedError("unopened", message);
    }
    if (task.payloadHidden === true) {
      const message = `task ${id} completed, but reading its result requires the operate role`;
      throw new RefusedError("forbidden", message);
    }
    const result = payload.value(task.result ?? "");
    const schema = this.#types?.[type]?.result;
    if (schema === undefined) return result;
    const checked = await checkValue(schema, result);
    if (checked.kind === "value") return checked.value;
    const field = checked.path === "" ? "result" : `result.${checked.path}`;
    throw invalidField(field, `of task ${id} does not match its schema: ${checked.message}`);
  }
}

/**
 * Waits for a task to finish and returns it. Retries across node failures and other temporary errors.
 * @throws MeshRejection "not_found" or another permanent error, or the reason of the signal
 */
async function waitForFinish(
  mesh: Pick<MeshClient, "get">,
  id: string,
  limits: OpenCall["limits"],
): Promise<WireTask> {
  let waitMs = LONG_POLL_MS;
  for (;;) {
    const request = { id, waitMs, linearizable: false, minIndex: 0 };
    try {
      const task = await mesh.get(request, limits);
      if (isTerminal(task.status)) return task;
      if (waitMs > 0) continue;
    } catch (error) {
      if (!(error instanceof MeshRejection)) throw error;
      const { field, httpStatus } = error.problem;
      if (field === "wait") {
        // The wait exceeds the nodes' `limits.waitMs`.
        waitMs = waitMs > MIN_WAIT_MS ? Math.floor(waitMs / 2) : 0;
        continue;
      }
      if (httpStatus < 500) throw error;
    }
    await sleep(POLL_MS, undefined, { signal: limits.signal });
  }
}
