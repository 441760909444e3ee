// During a rolling deploy, Redis keeps firing a scheduler until `import bullmq --follow` hands it over. Until then
// the mesh has a standby copy without a job. The application can read, upsert and remove that copy, and the import
// applies the outcome when the scheduler arrives.
import type { VariableRef } from "../../gen/mesh/v1/transaction.js";
import { memberKey } from "./changes.js";
import type { MeshQueue } from "./mesh-queue.js";
import { keyOf } from "./names.js";

/** The prefix of the variables that an import keeps in a queue. */
export const IMPORT_PREFIX = "import/";
/** Each has the ID of a scheduler that Redis owns. It outlasts the copy, which records that the copy was removed. */
export const STANDBY_PREFIX = `${IMPORT_PREFIX}standby/`;
/** Each has the last upsert of a standby copy. Any later upsert or removal deletes it. */
export const DEFERRED_PREFIX = `${IMPORT_PREFIX}upsert/`;

export function standbyVariable(queue: MeshQueue, id: string): VariableRef {
  return queue.variable(memberKey(STANDBY_PREFIX, keyOf(id)));
}

export function deferredVariable(queue: MeshQueue, id: string): VariableRef {
  return queue.variable(memberKey(DEFERRED_PREFIX, keyOf(id)));
}
