// A handle to a submitted task, which can wait for the task to finish.
import type { Difference } from "../../contract/resources/duplicates.js";
import { setTimeout as sleep } from "node:timers/promises";
import type { Task } from "../../gen/mesh/v1/task.js";
import type { MeshClient } from "../../rpc/calls/mesh-client.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { isTerminal } from "../../contract/resources/task.js";
import { LONG_POLL_MS, POLL_MS } from "./fixed-limits.js";
import type { CallOptions, OpenCall } from "./open-calls.js";

/** Waits for the result of a task. */
export type AwaitResult<Result> = (options: CallOptions) => Promise<Result>;

const NO_DIFFERENCES: readonly Difference[] = Object.freeze([]);

/** A reference to a task that the mesh has stored durably. */
export class TaskHandle<Result = unknown> {
  readonly #result: AwaitResult<Result>;

  /** @internal */
  constructor(
    readonly id: string,
    /** False if a task with the same key already existed. The handle then refers to that task. */
    readonly created: boolean,
    result: AwaitResult<Result>,
    /** If the task already existed: the fields in which it differs from the submission. */
    readonly differs: readonly Difference[] = NO_DIFFERENCES,
  ) {
    this.#result = result;
  }

  /**
   * Waits for the task to finish and returns its result. Without `timeoutMs`, waits indefinitely.
   * A timeout or abort does not cancel the task.
   *
   * @throws TaskFailedError if the task is dead or cancelled; UnavailableError "timed_out";
   *   RefusedError "not_found" if it has been removed; the signal's abort reason
   */
  result(options: CallOptions = {}): Promise<Result> {
    return this.#result(options);
  }
}

/** If the nodes do not allow a wait this long, the client polls instead. */
const MIN_WAIT_MS = 1_000;

/**
 * Waits for a task to finish and returns it. Retries across node failures and other temporary errors.
 * @throws MeshRejection "not_found" or another permanent error, or the reason of the signal
 */
export async function waitForFinish(
  mesh: Pick<MeshClient, "get">,
  id: string,
  { signal, retryForMs }: OpenCall["limits"],
): Promise<Task> {
  let waitMs = LONG_POLL_MS;
  for (;;) {
    const request = { id, waitMs, linearizable: false, minIndex: 0 };
    try {
      const task = await mesh.get(request, signal, retryForMs);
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
    await sleep(POLL_MS, undefined, { signal });
  }
}
