// The mesh versions that can be running, which both nodes and their callers check. Release 0.6 ignores unknown
// fields, so a caller must not send them before the mesh has reached their version.
import { QueueError } from "../errors.js";

/** The version of release 0.6. A leader raises an older mesh to it before it serves, and clients call no older one. */
export const MINIMUM_VERSION = 8;
/** Gates everything that release 0.6 would misread. docs/operations/upgrades.md lists the features. */
export const VERSION_9 = 9;

/** Whether a taskmesh release of this name is too old to run alongside this one. */
export function isRetiredRelease(release: string): boolean {
  return /^0\.[1-5]\.0$/.test(release);
}

const RETRY_AFTER_MS = 1_000;

export function notUpgraded(field: string, version: number): QueueError {
  const message = `${field} requires mesh version ${version}: upgrade and start every node, or omit it`;
  return new QueueError("not_upgraded", message, { field, retryAfterMs: RETRY_AFTER_MS });
}
