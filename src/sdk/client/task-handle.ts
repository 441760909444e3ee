// A handle to a submitted task, which can wait for the task to finish.
import type { Difference } from "../../contract/resources/duplicates.js";
import type { CallOptions } from "./open-calls.js";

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
