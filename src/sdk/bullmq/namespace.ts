// The setting that separates applications on one mesh, as a database number does on one Redis.
import { invalidField } from "../../rpc/calls/client-errors.js";

export const NAMESPACE_VARIABLE = "TASKMESH_BULLMQ_NAMESPACE";

/** Names the queues that have no namespace, so an application can take a namespace and keep its jobs. */
export const DEFAULT_NAMESPACE = "_default";

/** It starts the mesh's name of each queue, and ends at the first dot. */
const NAMESPACE = /^[A-Za-z\d][\w-]{0,31}$/;

/**
 * Defaults to the variable. An empty string selects no namespace, which is also what this then returns.
 * @throws RefusedError "invalid_field"
 */
export function resolveNamespace(option: unknown, field = "namespace"): string {
  const value = option ?? process.env[NAMESPACE_VARIABLE]?.trim() ?? "";
  if (value === "" || value === DEFAULT_NAMESPACE) return value;
  if (typeof value === "string" && NAMESPACE.test(value)) return value;
  throw invalidField(
    option === undefined ? NAMESPACE_VARIABLE : field,
    `must be ${DEFAULT_NAMESPACE}, or up to 32 letters, digits, '_' or '-', starting with a letter or digit`,
  );
}
