// Sends an atomic batch. It bypasses the batcher, which would split it or mix it with other submissions.
import { QueueError } from "../../contract/errors.js";
import { checkAtomicSize } from "../../contract/input/atomic-batch.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import { OPERATION_LIFETIME_MS } from "../transport/operation-id.js";
import { problemFrom } from "../transport/status.js";
import { stubOf } from "../transport/unary-client.js";
import type { CallLimits, MeshCaller } from "./mesh-caller.js";
import { MeshRejection, unavailable } from "./mesh-rejection.js";
import { outcomeOf } from "./submission-outcome.js";

export interface AtomicSender {
  readonly caller: Pick<MeshCaller, "call" | "inLogTime">;
  /** Identifies the caller to the leader's flow control. */
  readonly sender: string;
}

/**
 * @param items each with its ID, which makes a resend safe
 * @throws MeshRejection for the whole batch
 */
export async function sendAtomic(
  { caller, sender }: AtomicSender,
  items: SubmitTaskRequest[],
  limits: CallLimits,
): Promise<SubmitTaskResponse[]> {
  if (items.length === 0) return [];
  try {
    checkAtomicSize(items);
  } catch (error) {
    throw error instanceof QueueError ? new MeshRejection(problemFrom(error)) : error;
  }
  const localExpiryMs = Date.now() + OPERATION_LIFETIME_MS;
  const options = { items, sender, atomic: true, brief: true, withoutData: true };
  const { results } = await caller.inLogTime((logTimeOf) => {
    const expiresAtMs = logTimeOf(localExpiryMs);
    return caller.call({
      ...limits,
      stub: stubOf("submitTasks"),
      stream: (peer) => peer.submissions,
      request: (resend) => ({ ...options, resend, expiresAtMs }),
      repeat: "same",
      requestBytes: items.reduce((sum, { data }) => sum + data.length, 0),
    });
  });
  return items.map((item, position) => {
    const outcome = outcomeOf(results, position, item);
    if (outcome.$case === "submitted") return outcome.value;
    const message = `the atomic batch was stored, but the task of item ${position} could not be read`;
    throw unavailable("outcome_unknown", message, outcome.error);
  });
}

/**
 * Gathers the items of an atomic batch from wrappers that handle one submission each, such as middleware and
 * tracing. It sends them once every position has been added or skipped.
 */
export class GatheredBatch {
  readonly #items: (SubmitTaskRequest | undefined)[] = [];
  readonly #openPositions: Set<number>;
  readonly #responses: Promise<ReadonlyMap<SubmitTaskRequest, SubmitTaskResponse | undefined>>;
  readonly #gathered = Promise.withResolvers<void>();

  constructor(count: number, send: (items: SubmitTaskRequest[]) => Promise<SubmitTaskResponse[]>) {
    this.#openPositions = new Set(Array.from({ length: count }, (_, position) => position));
    this.#responses = this.#gathered.promise.then(async () => {
      const items = this.#items.filter((item) => item !== undefined);
      const responses = await send(items);
      return new Map(items.map((item, at) => [item, responses[at]]));
    });
    // Avoid an unhandled rejection if the batch fails before any item is added.
    this.#responses.catch(() => undefined);
  }

  /** Whether the position still holds up the batch. */
  isOpen(position: number): boolean {
    return this.#openPositions.has(position);
  }

  /** Resolves with the item's response, or rejects with the batch's error. A position keeps its first item. */
  async add(position: number, item: SubmitTaskRequest): Promise<SubmitTaskResponse> {
    if (this.isOpen(position)) this.#items[position] = item;
    this.skip(position);
    const response = (await this.#responses).get(this.#items[position] ?? item);
    if (response === undefined)
      throw new Error(`item ${position} was added after its batch was sent`);
    return response;
  }

  /** Stops waiting for the position's item. */
  skip(position: number): void {
    if (this.#openPositions.delete(position) && this.#openPositions.size === 0)
      this.#gathered.resolve();
  }

  /** Rejects all items, unless the batch is already sent. */
  fail(error: unknown): void {
    this.#gathered.reject(error);
  }
}
