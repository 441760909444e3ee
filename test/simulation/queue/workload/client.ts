// Sends calls as an SDK does: it resends each one until it has a definite response. Some responses are lost.
import { randomUUID } from "node:crypto";
import { QueueError } from "../../../../src/contract/errors.js";
import type { Operation } from "../../../../src/gen/mesh/v1/operation.js";
import { SubmitTaskRequest } from "../../../../src/gen/mesh/v1/task_service.js";
import type { Transaction, TransactionResult } from "../../../../src/gen/mesh/v1/transaction.js";
import { UnavailableError } from "../../../../src/rpc/calls/client-errors.js";
import { queueErrorFrom } from "../../../../src/rpc/transport/status.js";
import type { Prng } from "../../raft/prng.js";
import { isFullError, type Write } from "../admission-checker.js";
import type { Mesh } from "../mesh.js";
import { check, checkEqual } from "../violation.js";
import type { World } from "../world.js";
import { Session } from "./session.js";

const TRANSIENT_CODES = ["not_leader", "outcome_unknown", "redis_unavailable", "overloaded"];
const OPERATION_LIFETIME_MS = 120_000;
/** Acknowledges a resend whose task has already been removed. */
const GONE = 410;
const PROCESSES = 3;
const MAX_BACKOFF_MS = 300;

function writeOf(items: readonly SubmitTaskRequest[]): Write {
  const { writer, parent = "", parentFence } = items[0] ?? {};
  return {
    writer: parentFence === undefined ? writer : { taskId: parent, fence: parentFence },
    tasks: items.length,
    values: [],
    maxBytes: items.reduce((sum, item) => sum + SubmitTaskRequest.encode(item).finish().length, 0),
  };
}

export class Client {
  readonly #sessions: [Session, ...Session[]];

  constructor(readonly world: World) {
    this.#sessions = [new Session(world, false)];
  }

  /** @throws QueueError if the call is definitely rejected */
  async call<T>(
    send: (handlers: Mesh["handlers"], isResend: boolean) => Promise<T> | T,
  ): Promise<T> {
    const { time } = this.world;
    for (let tries = 0; ; tries += 1) {
      try {
        return await this.tryOnce((handlers) => send(handlers, tries > 0));
      } catch (error) {
        if (!(error instanceof UnavailableError)) throw error;
      }
      await time.sleep(time.random.between(1, Math.min(MAX_BACKOFF_MS, 30 * 2 ** tries)));
    }
  }

  /** @throws UnavailableError if another try may succeed */
  async tryOnce<T>(send: (handlers: Mesh["handlers"]) => Promise<T> | T): Promise<T> {
    const { mesh, time, profile } = this.world;
    try {
      const response = await send(mesh.handlers);
      if (!time.random.chance(profile.responseLoss)) return response;
    } catch (error) {
      if (!(error instanceof QueueError && TRANSIENT_CODES.includes(error.code))) throw error;
    }
    throw new UnavailableError("outcome_unknown", "the call had no definite response");
  }

  newOperation(): Operation {
    return { id: randomUUID(), expiresAtMs: Date.now() + OPERATION_LIFETIME_MS, fingerprint: "" };
  }

  operate<T>(send: (handlers: Mesh["handlers"], operation: Operation) => Promise<T>): Promise<T> {
    const operation = this.newOperation();
    return this.call((handlers) => send(handlers, operation));
  }

  async submit(items: SubmitTaskRequest[], atomic = false, wasSent = false): Promise<void> {
    const { created, idempotencyKeys } = this.world.model.tasks;
    await this.call(async ({ leader }, isResend) => {
      const resend = isResend || wasSent;
      const decisions = (atomic ? [items] : items.map((item) => [item])).map((group) =>
        this.world.admission.receive(writeOf(group)),
      );
      const results = await leader.submissions
        .submit({
          items: structuredClone(items),
          resend,
          atomic,
        })
        .catch((error: unknown) => {
          if (isFullError(error)) for (const decide of decisions) decide(false);
          throw error;
        });
      for (const [position, decide] of decisions.entries()) {
        const outcome = results[position]?.outcome;
        if (outcome?.$case === "refused" && isFullError(outcome.value)) decide(false);
        else if (
          !resend &&
          outcome?.$case === "submitted" &&
          created.has(items[position]?.id ?? "")
        )
          decide(true);
      }
      for (const [position, { id, idempotencyKey, uniqueKey, debounce }] of items.entries()) {
        const outcome = results[position]?.outcome;
        if (outcome?.$case === "refused") {
          const error = queueErrorFrom(outcome.value) ?? new Error(outcome.value.message);
          if (!(error instanceof QueueError) || TRANSIENT_CODES.includes(error.code)) throw error;
          check(
            outcome.value.httpStatus === GONE || !created.has(id),
            "response",
            `${id} exists, but was rejected: ${error.message}`,
          );
        } else if (outcome?.$case === "submitted") {
          const returnedId = outcome.value.task?.id ?? "";
          check(
            created.has(returnedId),
            "response",
            `${returnedId} was acknowledged, but never existed`,
          );
          const mayMatch = !created.has(id) && (uniqueKey !== "" || debounce !== undefined);
          const expectedId = idempotencyKeys.get(idempotencyKey) ?? (mayMatch ? returnedId : id);
          checkEqual(returnedId, expectedId, "response", `the task of the submission ${id}`);
        }
      }
    });
  }

  transact(transaction: Transaction): Promise<TransactionResult> {
    return this.#sessions[0].transact(transaction);
  }

  /** The session of one of several processes, which sometimes has just started. */
  session(random: Prng): Session {
    const position = random.below(PROCESSES);
    const running = random.chance(0.03) ? undefined : this.#sessions[position];
    return (this.#sessions[position] =
      running ?? new Session(this.world, position === PROCESSES - 1));
  }
}
