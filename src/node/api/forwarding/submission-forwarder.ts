// Submits tasks at the leader so that each stays one task however often it is sent: every item has
// its id before it leaves this node.
import { bulkBytes } from "../../../contract/input/request-limits.js";
import { QueueError } from "../../../contract/errors.js";
import type {
  SubmitTaskRequest,
  SubmitTaskResponse,
  SubmitTaskResult,
  SubmitTasksRequest,
  SubmitTasksResponse,
} from "../../../gen/mesh/v1/task_service.js";
import {
  MAX_SUBMIT_ITEMS,
  MAX_JOINED_BYTES,
  MAX_JOINED_SUBMISSIONS,
} from "../../../rpc/transport/fixed-bounds.js";
import { OPERATION_LIFETIME_MS } from "../../../rpc/transport/operation-id.js";
import { queueErrorFrom } from "../../../rpc/transport/status.js";
import { taskIds } from "../../../rpc/transport/task-ids.js";
import type { CallContext } from "../server/unary-call.js";
import type { LeaderTaskOperations } from "../handlers.js";
import { detachedContext, type Forwarder } from "./forwarding.js";
import { hopsOf } from "./leader-try.js";

export class SubmissionForwarder {
  readonly #operations: LeaderTaskOperations;
  readonly #forwarder: Forwarder;
  readonly #maxItems: number;
  readonly #newId = taskIds();
  readonly #joiner = new SubmissionJoiner((items, resend, deadlineMs) =>
    this.#submit([...items], resend, detachedContext(deadlineMs)),
  );

  constructor(operations: LeaderTaskOperations, forwarder: Forwarder, maxItems = MAX_SUBMIT_ITEMS) {
    this.#operations = operations;
    this.#forwarder = forwarder;
    this.#maxItems = maxItems;
  }

  /** One submission; throws what it is refused with. */
  async one(item: SubmitTaskRequest, context: CallContext): Promise<SubmitTaskResponse> {
    // Who chooses an id may be sending it for the second time.
    const resend = item.id !== "";
    // Whether a unique key is free is told by Redis: no others have to wait for that.
    const result =
      hopsOf(context.metadata) === 0 && item.uniqueKey === ""
        ? await this.#joiner.join(item, resend, context.deadlineMs)
        : (await this.#submit([item], resend, context))[0];
    const outcome = result?.outcome;
    if (outcome === undefined) throw new Error("the leader's response has no outcome");
    switch (outcome.$case) {
      case "submitted":
        return outcome.value;
      case "refused": {
        const refusal = queueErrorFrom(outcome.value);
        throw refusal ?? new Error(`refused: ${outcome.value.code}: ${outcome.value.message}`);
      }
      case "like":
        throw new Error("the leader sent an abbreviated response that was not requested");
    }
  }

  /** Several submissions; a refused one is refused alone. Throws "too_many_items" past the bound. */
  async many(request: SubmitTasksRequest, context: CallContext): Promise<SubmitTaskResult[]> {
    if (request.items.length > this.#maxItems) {
      throw new QueueError(
        "too_many_items",
        `the batch has ${request.items.length} items; the maximum is ${this.#maxItems}`,
        { field: "items" },
      );
    }
    if (request.items.length === 0) return [];
    return this.#submit(request.items, request.resend, context, request);
  }

  async #submit(
    items: readonly SubmitTaskRequest[],
    resend: boolean,
    context: CallContext,
    { expiresAtMs, brief }: Pick<SubmitTasksRequest, "expiresAtMs" | "brief"> = {},
  ): Promise<SubmitTaskResult[]> {
    const chosenHere = new Set<string>();
    const named = items.map((item) => {
      if (item.id !== "") return item;
      const id = this.#newId();
      chosenHere.add(id);
      return { ...item, id };
    });
    const run = (untilMs: number): Promise<SubmitTasksResponse> =>
      this.#forwarder.run<SubmitTasksRequest, SubmitTasksResponse>(
        {
          // Who does not know the ids has to be told whole tasks.
          request: {
            items: named,
            resend,
            expiresAtMs: untilMs,
            brief: brief && chosenHere.size === 0,
          },
          again: (request) => ({ ...request, resend: true }),
          repeat: "same",
          local: async (request) => ({ results: await this.#operations.submit(request) }),
          stub: (peer) => (request, metadata, callOptions, callback) => {
            // What came with ids may have lain here, while its sender has asked another node.
            const again = request.resend || chosenHere.size < items.length;
            const handedOn = { ...request, resend: again };
            return peer.tasks.submitTasks(handedOn, metadata, callOptions, callback);
          },
        },
        context,
      );
    const { results } = await (expiresAtMs === undefined
      ? this.#forwarder.inLogTime((nowMs) => run(nowMs + OPERATION_LIFETIME_MS))
      : run(expiresAtMs));
    if (results.length !== items.length) {
      throw new Error(`${items.length} submissions got ${results.length} results`);
    }
    if (chosenHere.size === 0) return results;
    return results.map((result) => asCreatedHere(result, chosenHere));
  }
}

/** A task with an id of our own choosing is new to the caller, also where a resend found it. */
function asCreatedHere(
  result: SubmitTaskResult,
  chosenHere: ReadonlySet<string>,
): SubmitTaskResult {
  if (result.outcome?.$case !== "submitted") return result;
  const { value } = result.outcome;
  if (value.created || value.task === undefined || !chosenHere.has(value.task.id)) return result;
  return { outcome: { $case: "submitted", value: { ...value, created: true } } };
}

// Joins single submissions that arrive in one turn of the event loop: they share one call to the
// leader, one entry of the log and one fsync. Where this node leads they would share the entry anyhow, and
// yet each alone costs it twice the CPU there (16 instead of 8 us): its own look-up, its own answer.

/** Submits `items` together; resolves with one result per item, in order. */
export type SubmitTogether = (
  items: readonly SubmitTaskRequest[],
  resend: boolean,
  deadlineMs: number,
) => Promise<readonly SubmitTaskResult[]>;

interface Waiting {
  readonly item: SubmitTaskRequest;
  readonly deadlineMs: number;
  readonly resolve: (result: SubmitTaskResult) => void;
  readonly reject: (error: unknown) => void;
}

/** Submissions that share a call must agree on whether they may have been sent before. */
interface Lane {
  readonly resend: boolean;
  waiting: Waiting[];
  sizeBytes: number;
}

class SubmissionJoiner {
  readonly #submit: SubmitTogether;
  readonly #fresh: Lane = { resend: false, waiting: [], sizeBytes: 0 };
  readonly #resent: Lane = { resend: true, waiting: [], sizeBytes: 0 };
  #scheduled = false;

  constructor(submit: SubmitTogether) {
    this.#submit = submit;
  }

  /** Resolves with the item's own result; rejects where the whole call failed. */
  join(item: SubmitTaskRequest, resend: boolean, deadlineMs: number): Promise<SubmitTaskResult> {
    return new Promise((resolve, reject) => {
      const lane = resend ? this.#resent : this.#fresh;
      lane.waiting.push({ item, deadlineMs, resolve, reject });
      lane.sizeBytes += bulkBytes(item);
      if (lane.waiting.length >= MAX_JOINED_SUBMISSIONS || lane.sizeBytes >= MAX_JOINED_BYTES) {
        this.#send(lane);
      } else if (!this.#scheduled) {
        this.#scheduled = true;
        setImmediate(() => {
          this.#scheduled = false;
          this.#send(this.#fresh);
          this.#send(this.#resent);
        });
      }
    });
  }

  #send(lane: Lane): void {
    const { waiting } = lane;
    if (waiting.length === 0) return;
    lane.waiting = [];
    lane.sizeBytes = 0;
    // The most patient caller decides; the others are answered by their own deadline.
    const deadlineMs = waiting.reduce((latest, one) => Math.max(latest, one.deadlineMs), 0);
    const items = waiting.map(({ item }) => item);
    this.#submit(items, lane.resend, deadlineMs).then(
      (results) => {
        for (const [index, one] of waiting.entries()) {
          const result = results[index];
          if (result === undefined) one.reject(new Error("a submission got no result"));
          else one.resolve(result);
        }
      },
      (error: unknown) => {
        for (const one of waiting) one.reject(error);
      },
    );
  }
}
