// Remembers the log indexes of recent submissions through this gateway. This gives read-your-writes consistency
// although Redis is written after the acknowledgement.
//
// An index is valid only in its own mesh's log. After disaster recovery, a read could wait for an index that is
// never reached.
import type { SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import type { Submit } from "../../platform/tracing/send-spans.js";
import { MAX_RECENT_SUBMISSIONS } from "./fixed-limits.js";
import type { SubmitAll } from "./submission-outcome.js";

export class RecentSubmissions {
  #newer = new Map<string, number>();
  #older = new Map<string, number>();
  readonly #currentMeshId: () => string | undefined;
  /** The mesh that these indexes belong to. Undefined until a mesh is known. */
  #meshId: string | undefined;

  /** @param currentMeshId returns the ID of the current mesh, or undefined if it is unknown */
  constructor(currentMeshId: () => string | undefined) {
    this.#currentMeshId = currentMeshId;
  }

  /** Wraps `submit` to remember accepted submissions. */
  wrapSubmit(submit: Submit): Submit {
    return async (item, signal) => {
      const meshIdAtSend = this.#currentMeshId();
      const response = await submit(item, signal);
      this.#add([response], meshIdAtSend);
      return response;
    };
  }

  /** Like `wrapSubmit`, for batches. */
  wrapSubmitAll(submitAll: SubmitAll): SubmitAll {
    return async (items) => {
      const meshIdAtSend = this.#currentMeshId();
      const outcomes = await submitAll(items);
      this.#add(
        outcomes.flatMap((outcome) => (outcome.$case === "submitted" ? outcome.value : [])),
        meshIdAtSend,
      );
      return outcomes;
    };
  }

  /**
   * When full, drops the older half of the entries.
   * @param meshIdAtSend the mesh known at send time. If it has changed since, either mesh may have accepted the
   *   submission.
   */
  #add(accepted: readonly SubmitTaskResponse[], meshIdAtSend: string | undefined): void {
    this.#forgetOtherMesh();
    if (meshIdAtSend !== undefined && meshIdAtSend !== this.#meshId) return;
    for (const { task, index } of accepted) {
      if (task !== undefined) this.#newer.set(task.id, index);
      if (this.#newer.size < MAX_RECENT_SUBMISSIONS / 2) continue;
      this.#older = this.#newer;
      this.#newer = new Map();
    }
  }

  /** Returns 0 if the task is not remembered. */
  indexOf(taskId: string): number {
    this.#forgetOtherMesh();
    return this.#newer.get(taskId) ?? this.#older.get(taskId) ?? 0;
  }

  #forgetOtherMesh(): void {
    const current = this.#currentMeshId();
    if (current === undefined || current === this.#meshId) return;
    if (this.#meshId !== undefined) {
      this.#newer.clear();
      this.#older.clear();
    }
    this.#meshId = current;
  }
}
