// What a submission is answered with: the task's id, and a way to its result.
import type { CallOptions } from "./open-calls.js";

/** Waits for the result of a task. */
export type AwaitResult<Result> = (options: CallOptions) => Promise<Result>;

/** A reference to a task that the mesh has stored durably. */
export class TaskHandle<Result = unknown> {
  readonly #result: AwaitResult<Result>;

  /** @internal */
  constructor(
    readonly id: string,
    /** False if a task with the same key already existed. The handle then refers to that task. */
    readonly created: boolean,
    result: AwaitResult<Result>,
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
