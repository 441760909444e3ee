// Many submissions at once: one promise for all of them, and an outcome for each.
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import type { Submit } from "../../platform/tracing/send-spans.js";

export type SubmitOutcome =
  | { readonly $case: "submitted"; readonly value: SubmitTaskResponse }
  | { readonly $case: "failed"; readonly error: unknown };

/** Never rejects; the outcomes are in the order of the items. */
export type SubmitAll = (items: readonly SubmitTaskRequest[]) => Promise<readonly SubmitOutcome[]>;

/** Each by itself, where something is done for each. */
export function eachBy(submit: Submit): SubmitAll {
  const one = async (item: SubmitTaskRequest): Promise<SubmitOutcome> => {
    try {
      return { $case: "submitted", value: await submit(item) };
    } catch (error) {
      return { $case: "failed", error };
    }
  };
  return (items) => Promise.all(items.map(one));
}
