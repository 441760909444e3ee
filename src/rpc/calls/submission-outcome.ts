// Extracts each submission's outcome from the leader's batch response. The response is validated, so that a
// faulty leader can neither crash the caller nor report a task that it did not submit.
import type {
  SubmitTaskRequest,
  SubmitTaskResponse,
  SubmitTaskResult,
} from "../../gen/mesh/v1/task_service.js";
import type { Submit } from "../../platform/tracing/send-spans.js";
import { MeshRejection, unavailable } from "./mesh-rejection.js";
import { payloadText } from "../../wire/payload.js";

/**
 * Never throws.
 * @param position position of the item in the call
 */
export function outcomeOf(
  results: readonly SubmitTaskResult[],
  position: number,
  item: SubmitTaskRequest,
): SubmitOutcome {
  const outcome = results[position]?.outcome;
  switch (outcome?.$case) {
    case "submitted": {
      const { value } = outcome;
      if (!matchesSubmission(item, value)) return invalidResponse("a task that was not submitted");
      if (value.created && value.task?.data === "")
        value.task.data = payloadText(item.data) || "null";
      // A task with the ID chosen here is new to the client, even if a resend found it already there.
      const needsNoCorrection = value.created || value.task?.id !== item.id;
      return needsNoCorrection
        ? outcome
        : { $case: "submitted", value: { ...value, created: true } };
    }
    case "refused":
      return { $case: "failed", error: new MeshRejection(outcome.value) };
    case "like": {
      const other = outcome.value < position ? results[outcome.value]?.outcome : undefined;
      const value =
        other?.$case === "submitted" ? expandAbbreviatedTask(other.value, item) : undefined;
      return value === undefined
        ? invalidResponse(
            `a reference to result ${outcome.value}, which is not an earlier new task`,
          )
        : { $case: "submitted", value };
    }
    case undefined:
      return invalidResponse("no result");
  }
}

/** Only a submission with a key can resolve to an existing task with a different ID. */
function matchesSubmission(
  item: SubmitTaskRequest,
  { task, created }: SubmitTaskResponse,
): boolean {
  if (task === undefined) return false;
  const hasKey = item.idempotencyKey !== "" || item.uniqueKey !== "" || item.debounce !== undefined;
  return task.id === item.id || (!created && hasKey);
}

/**
 * Reconstructs a new task that the leader abbreviated as a reference to an earlier result (`like`). The fields
 * that differ come from the request.
 */
function expandAbbreviatedTask(
  { task, created, index }: SubmitTaskResponse,
  item: SubmitTaskRequest,
): SubmitTaskResponse | undefined {
  if (task === undefined || !created) return undefined;
  const { id, type, data, requires, idempotencyKey, uniqueKey, concurrencyKey, metadata } = item;
  return {
    task: {
      ...task,
      id,
      type,
      data: payloadText(data) || "null",
      requires,
      idempotencyKey,
      uniqueKey,
      concurrencyKey,
      metadata,
    },
    created,
    index,
  };
}

/** The task may exist anyway. Resubmitting with the same ID or key creates no duplicate. */
function invalidResponse(description: string): SubmitOutcome {
  const message = `the node responded to a submission with ${description}: it may or may not have been accepted`;
  return { $case: "failed", error: unavailable("outcome_unknown", message) };
}

// Batch submissions return one promise that holds an outcome for each item.

export type SubmitOutcome =
  | { readonly $case: "submitted"; readonly value: SubmitTaskResponse }
  | { readonly $case: "failed"; readonly error: unknown };

/** Never rejects; the outcomes are in the order of the items. */
export type SubmitAll = (items: readonly SubmitTaskRequest[]) => Promise<readonly SubmitOutcome[]>;

/** Builds a SubmitAll that submits items individually, for when each needs its own processing. */
export function submitIndividually(submit: Submit): SubmitAll {
  const submitOne = async (item: SubmitTaskRequest): Promise<SubmitOutcome> => {
    try {
      return { $case: "submitted", value: await submit(item) };
    } catch (error) {
      return { $case: "failed", error };
    }
  };
  return (items) => Promise.all(items.map(submitOne));
}
