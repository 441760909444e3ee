// The error of a failed call to the mesh. It carries the node's Problem, or a local one if no node sent any.
import { MINIMUM_VERSION } from "../../contract/input/mesh-versions.js";
import type { Problem } from "../../gen/mesh/v1/task_service.js";
import { DEFAULT_RETRY_AFTER_MS } from "./fixed-limits.js";

/** Thrown if the mesh rejects a call or no node responds. */
export class MeshRejection extends Error {
  override readonly name = "MeshRejection";

  constructor(
    readonly problem: Problem,
    cause?: unknown,
  ) {
    super(problem.message, cause === undefined ? undefined : { cause });
  }
}

/** Creates a retryable 503 error. */
export function unavailable(code: string, message: string, cause?: unknown): MeshRejection {
  const retryAfterMs = DEFAULT_RETRY_AFTER_MS;
  const problem = { code, message, field: "", httpStatus: 503, retryAfterMs, logTimeMs: 0 };
  return new MeshRejection(problem, cause);
}

export function meshTooOldMessage(version: number): string {
  return `this SDK requires mesh version ${MINIMUM_VERSION} (taskmesh 0.7.0), but the mesh has version ${version}: upgrade and start every node first`;
}

/** Marks a failure after which a write is known to have had no effect. */
export function notAccepted({ problem, cause }: MeshRejection): MeshRejection {
  return new MeshRejection({ ...problem, message: `not accepted: ${problem.message}` }, cause);
}

/** Resolves to undefined if the mesh rejects the call or does not respond. */
export async function orUndefined<T>(response: Promise<T>): Promise<T | undefined> {
  try {
    return await response;
  } catch (error) {
    if (error instanceof MeshRejection) return undefined;
    throw error;
  }
}
