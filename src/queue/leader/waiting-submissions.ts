// Submitted tasks that wait for a log entry, in the order in which they came. Those of one call may be spread
// over several entries.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import { QueueError } from "../../contract/errors.js";
import { wait, type Waiter, type Waiting } from "./waiter.js";

/** What one entry takes along. */
export interface TakenSubmissions {
  readonly tasks: readonly TaskDefinition[];
  /** Of the calls whose last task is among these. */
  readonly waiting: readonly Waiting[];
}

export class WaitingSubmissions {
  #calls: Waiter<readonly TaskDefinition[]>[] = [];
  /** Tasks of the oldest call that are in entries already. */
  #taken = 0;
  #count = 0;

  /** Tasks, not calls. */
  get count(): number {
    return this.#count;
  }

  /** Resolves with the index of the entry that holds the last of them: all are committed with it. */
  add(tasks: readonly TaskDefinition[]): Promise<number> {
    this.#count += tasks.length;
    return wait(this.#calls, tasks);
  }

  /**
   * Takes the oldest tasks: at most `most`, and of at most so much text, but for a first one that is longer.
   *
   * @param textOf length of what the client chose
   */
  take(most: number, mostText: number, textOf: (task: TaskDefinition) => number): TakenSubmissions {
    const tasks: TaskDefinition[] = [];
    const waiting: Waiting[] = [];
    let text = 0;
    for (const { value, waiting: caller } of this.#calls) {
      while (this.#taken < value.length && tasks.length < most) {
        const task = value[this.#taken] as TaskDefinition;
        text += textOf(task);
        if (text > mostText && tasks.length > 0) break;
        tasks.push(task);
        this.#taken += 1;
      }
      if (this.#taken < value.length) break;
      waiting.push(caller);
      this.#taken = 0;
    }
    this.#calls.splice(0, waiting.length);
    this.#count -= tasks.length;
    return { tasks, waiting };
  }

  /** Refuses what waits; of a call that is in entries in part nobody knows what becomes. */
  rejectAll(error: unknown): void {
    const calls = this.#calls;
    const isInPart = this.#taken > 0;
    this.#calls = [];
    this.#taken = 0;
    this.#count = 0;
    for (const [at, { waiting }] of calls.entries()) {
      waiting.reject(at === 0 && isInPart ? inPart(error) : error);
    }
  }
}

function inPart(cause: unknown): QueueError {
  return new QueueError("outcome_unknown", "leadership was lost when some of the tasks were sent", {
    cause,
  });
}
