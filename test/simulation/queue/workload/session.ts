// The transactions of one client process. The SDK's own sender batches and resends them.
import { QueueError } from "../../../../src/contract/errors.js";
import {
  type Change,
  Transaction,
  type TransactionResult,
  TransactRequest,
  type TransactResponse,
} from "../../../../src/gen/mesh/v1/transaction.js";
import { UnavailableError } from "../../../../src/rpc/calls/client-errors.js";
import { TransactionSender } from "../../../../src/rpc/calls/transaction-sender.js";
import { problemFrom, queueErrorFrom } from "../../../../src/rpc/transport/status.js";
import { isFullError, type Write } from "../admission-checker.js";
import { check, show, Violation } from "../violation.js";
import type { World } from "../world.js";
import { oneOf } from "./action.js";

export class Session {
  readonly #sender = new TransactionSender((request) => this.#send(request));

  /** @param isRemote whether its calls can overtake each other, and arrive after their own resends */
  constructor(
    readonly world: World,
    readonly isRemote: boolean,
  ) {}

  /** @throws QueueError if Redis is full, or if a variable is not a counter */
  async transact(transaction: Transaction): Promise<TransactionResult> {
    const result = await this.#sender.send(transaction, Infinity);
    if (result.rejected === undefined) return result;
    const error = queueErrorFrom(result.rejected);
    check(
      error instanceof QueueError &&
        (error.code === "overloaded" || error.field === "increment.key"),
      "response",
      `a valid transaction was rejected: ${show(result.rejected)}`,
    );
    // With the field, BullMQ's backend would wait for memory on the real clock.
    throw new QueueError(error.code, error.message);
  }

  async sendInvalid(transaction: Transaction): Promise<void> {
    const { rejected } = await this.#sender.send(transaction, Infinity);
    check(
      rejected?.code === "invalid_field",
      "response",
      "an invalid transaction was not rejected",
    );
  }

  async #send(request: TransactRequest): Promise<TransactResponse> {
    const { world } = this;
    const { time } = world;
    if (this.isRemote && time.random.chance(0.1)) {
      const late = time
        .sleep(oneOf(time.random, 0, 20, 60, 300))
        .then(() => sendOnce(world, request));
      world.track("late call", late);
      throw new UnavailableError("outcome_unknown", "the call timed out");
    }
    if (this.isRemote && time.random.chance(0.2)) await time.sleep(time.random.between(1, 8));
    // The sender would replace a violation by the error of an earlier try.
    return deliver(world, request).catch((error: unknown) => {
      if (error instanceof Violation) world.mesh.fail(error);
      throw error;
    });
  }
}

/** Sends a call that nobody resends. */
export async function sendOnce(world: World, request: TransactRequest): Promise<void> {
  try {
    await deliver(world, request);
  } catch (error) {
    if (!(error instanceof UnavailableError)) throw error;
  }
}

/** The tries of each call, by its list of transactions. */
const tries = new WeakMap<Transaction[], number>();

const flatten = (changes: readonly Change[]): Change["kind"][] =>
  changes.flatMap(({ kind }) => (kind?.$case === "branch" ? flatten(kind.value.changes) : [kind]));

function valuesOf(kind: Change["kind"]): Write["values"] {
  if (kind?.$case === "increment") return [{ bytes: 0 }];
  if (kind?.$case === "edit" && kind.value.data !== undefined)
    return [{ bytes: kind.value.data.length }];
  if (kind?.$case !== "set" || kind.value.value === undefined) return [];
  const { value, variable } = kind.value;
  return [
    {
      bytes: value.$case === "text" ? value.value.length : 0,
      key: variable?.owner ? undefined : variable?.key,
    },
  ];
}

/** The end of an attempt is always admitted, like a write that stores nothing. */
function writeOf(transaction: Transaction): Write {
  const { writer, attempt, changes } = transaction;
  const kinds = attempt === undefined ? flatten(changes) : [];
  return {
    writer,
    tasks: kinds.filter((kind) => kind?.$case === "submit").length,
    values: kinds.flatMap(valuesOf),
    maxBytes: writer && kinds.length > 0 ? Transaction.encode(transaction).finish().length : 0,
  };
}

function deliver(
  { client, verdicts, admission }: World,
  request: TransactRequest,
): Promise<TransactResponse> {
  return client.tryOnce(async ({ leader }) => {
    const received = TransactRequest.decode(TransactRequest.encode(request).finish());
    const { transactions } = request;
    tries.set(transactions, (tries.get(transactions) ?? 0) + 1);
    const decisions = transactions.map((one) => admission.receive(writeOf(one)));
    const response = await leader.transactions.transact(received, problemFrom);
    verdicts.checkResponse(request, response.results);
    // A resend returns the decision on whichever try was committed first.
    if (tries.get(transactions) === 1)
      for (const [position, { rejected }] of response.results.entries())
        if (rejected === undefined || isFullError(rejected))
          decisions[position]?.(rejected === undefined);
    return response;
  });
}
