// The log index of the tasks submitted last through this gateway, so that a read that follows a
// submission sees it although Redis is written after the acknowledgement. An index is one of a mesh's own
// log: of a mesh that was refounded after a disaster it says nothing, and would be waited for in vain.
import type { SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import type { Submit } from "../../platform/tracing/send-spans.js";
import { MAX_RECENT_SUBMISSIONS } from "./fixed-limits.js";
import type { SubmitAll } from "./submission-outcome.js";

export class RecentSubmissions {
  #newer = new Map<string, number>();
  #older = new Map<string, number>();
  readonly #currentMesh: () => string | undefined;
  /** Whose indexes these are; undefined as long as no mesh was known. */
  #mesh: string | undefined;

  /** @param currentMesh id of the mesh that is called now; undefined while it is not known */
  constructor(currentMesh: () => string | undefined) {
    this.#currentMesh = currentMesh;
  }

  /** The same, and what was accepted by it is remembered. */
  remembering(submit: Submit): Submit {
    return async (item, signal) => {
      const sentTo = this.#currentMesh();
      const response = await submit(item, signal);
      this.#add([response], sentTo);
      return response;
    };
  }

  /** The same for many at once. */
  rememberingAll(submitAll: SubmitAll): SubmitAll {
    return async (items) => {
      const sentTo = this.#currentMesh();
      const outcomes = await submitAll(items);
      this.#add(
        outcomes.flatMap((outcome) => (outcome.$case === "submitted" ? outcome.value : [])),
        sentTo,
      );
      return outcomes;
    };
  }

  /**
   * Half of the memory is dropped at a time, the older half.
   * @param sentTo mesh that was known when the submission was sent: which one took it cannot be told where
   * another has come since
   */
  #add(accepted: readonly SubmitTaskResponse[], sentTo: string | undefined): void {
    this.#forgetOtherMesh();
    if (sentTo !== undefined && sentTo !== this.#mesh) return;
    for (const { task, index } of accepted) {
      if (task !== undefined) this.#newer.set(task.id, index);
      if (this.#newer.size < MAX_RECENT_SUBMISSIONS / 2) continue;
      this.#older = this.#newer;
      this.#newer = new Map();
    }
  }

  /** 0 where the task is not one of them. */
  indexOf(taskId: string): number {
    this.#forgetOtherMesh();
    return this.#newer.get(taskId) ?? this.#older.get(taskId) ?? 0;
  }

  #forgetOtherMesh(): void {
    const current = this.#currentMesh();
    if (current === undefined || current === this.#mesh) return;
    if (this.#mesh !== undefined) {
      this.#newer.clear();
      this.#older.clear();
    }
    this.#mesh = current;
  }
}
