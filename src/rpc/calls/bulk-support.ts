// An older node ignores unknown fields, so it would leave descendants running or restart from the first page.
import type { UnaryName } from "../../contract/operations.js";
import type { DeadLetterSelection } from "../../gen/mesh/v1/task_service.js";

interface BulkRequest {
  readonly descendants?: boolean;
  readonly selection?: DeadLetterSelection;
}

/** The field of a unary request that needs BULK_SINCE, if any. */
export function bulkFieldOf(name: UnaryName, request: object): string | undefined {
  const { descendants, selection }: BulkRequest = request;
  if (name === "changeTasks" && descendants === true) return "descendants";
  return (selection?.cursor ?? "") === "" ? undefined : "cursor";
}
