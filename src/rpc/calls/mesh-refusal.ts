// What a call to the mesh ends with when it does not end with an answer: the Problem of the node, or
// one of the gateway's own where no node gave any.
import type { Problem } from "../../gen/mesh/v1/task_service.js";
import { DEFAULT_RETRY_AFTER_MS } from "./fixed-limits.js";

/** Thrown by every call to the mesh that was refused or found nobody to answer it. */
export class MeshRefusal extends Error {
  override readonly name = "MeshRefusal";

  constructor(
    readonly problem: Problem,
    cause?: unknown,
  ) {
    super(problem.message, cause === undefined ? undefined : { cause });
  }
}

/** A refusal that the caller may try again later, 503. */
export function unavailable(code: string, message: string, cause?: unknown): MeshRefusal {
  const retryAfterMs = DEFAULT_RETRY_AFTER_MS;
  const problem = { code, message, field: "", httpStatus: 503, retryAfterMs, logTimeMs: 0 };
  return new MeshRefusal(problem, cause);
}

/** Marks a failure after which a write is known to have had no effect. */
export function notAccepted({ problem, cause }: MeshRefusal): MeshRefusal {
  return new MeshRefusal({ ...problem, message: `not accepted: ${problem.message}` }, cause);
}

/** Undefined where the mesh refused or did not answer. */
export async function orUndefined<T>(answer: Promise<T>): Promise<T | undefined> {
  try {
    return await answer;
  } catch (error) {
    if (error instanceof MeshRefusal) return undefined;
    throw error;
  }
}
