// The last attempts that ended in a host, by name: what they left behind, such as a timer, may still end it.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import type { TaskAssignment } from "../attempts/attempt.js";
import type { AttemptNumber } from "../protocol/messages.js";

const MAX_REMEMBERED = 1_000;

/** Whose code it was. */
export type Author = Pick<TaskAssignment, "type" | "taskId">;

export class EndedAttempts {
  readonly #byNumber = new OldestFirstMap<AttemptNumber, Author>();

  get(number: AttemptNumber): Author | undefined {
    return this.#byNumber.get(number);
  }

  add(number: AttemptNumber, { type, taskId }: Author): void {
    this.#byNumber.set(number, { type, taskId });
    if (this.#byNumber.size > MAX_REMEMBERED) this.#byNumber.takeOldest();
  }
}
