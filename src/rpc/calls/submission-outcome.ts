// What came of one submission, by the leader's answer to the whole call. That is held to what it can be: one of a broken
// leader must neither stop who has asked, nor tell him of a task that he has not submitted.
import type {
  SubmitTaskRequest,
  SubmitTaskResponse,
  SubmitTaskResult,
} from "../../gen/mesh/v1/task_service.js";
import type { Submit } from "../../platform/tracing/send-spans.js";
import { MeshRefusal, unavailable } from "./mesh-refusal.js";
import { payloadText } from "../../wire/payload.js";

/** Never throws. @param at position of the item in the call */
export function outcomeOf(
  results: readonly SubmitTaskResult[],
  at: number,
  item: SubmitTaskRequest,
): SubmitOutcome {
  const outcome = results[at]?.outcome;
  switch (outcome?.$case) {
    case "submitted": {
      const { value } = outcome;
      if (!mayBeOf(item, value)) return senseless("a task that was not submitted");
      if (value.created && value.task?.data === "")
        value.task.data = payloadText(item.data) || "null";
      // A task under the id that was chosen here is new to the client, also where a resend found it.
      const isKnown = value.created || value.task?.id !== item.id;
      return isKnown ? outcome : { $case: "submitted", value: { ...value, created: true } };
    }
    case "refused":
      return { $case: "failed", error: new MeshRefusal(outcome.value) };
    case "like": {
      const other = outcome.value < at ? results[outcome.value]?.outcome : undefined;
      const value = other?.$case === "submitted" ? likeTask(other.value, item) : undefined;
      return value === undefined
        ? senseless(`a reference to result ${outcome.value}, which is not an earlier new task`)
        : { $case: "submitted", value };
    }
    case undefined:
      return senseless("no result");
  }
}

/** By its keys alone a submission may be a task of another id, which is there already. */
function mayBeOf(item: SubmitTaskRequest, { task, created }: SubmitTaskResponse): boolean {
  if (task === undefined) return false;
  const hasKey = item.idempotencyKey !== "" || item.uniqueKey !== "" || item.debounce !== undefined;
  return task.id === item.id || (!created && hasKey);
}

/** A new task of which the leader has said no more than that it is like this one: what tells them apart is what was sent. */
function likeTask(
  { task, created, index }: SubmitTaskResponse,
  {
    id,
    type,
    data,
    requires,
    idempotencyKey,
    uniqueKey,
    concurrencyKey,
    metadata,
  }: SubmitTaskRequest,
): SubmitTaskResponse | undefined {
  if (task === undefined || !created) return undefined;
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

/** The task may be there all the same: who sends it again under its id, or its key, does not have two. */
function senseless(what: string): SubmitOutcome {
  const message = `the node responded to a submission with ${what}: it may or may not have been accepted`;
  return { $case: "failed", error: unavailable("outcome_unknown", message) };
}

// Many submissions at once: one promise for all of them, and an outcome for each.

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
