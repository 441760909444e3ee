// Batches writes into calls, within the credit that the leader grants. A single write is sent at the end of the
// event loop iteration. Writes beyond the credit wait here, where they cost the mesh nothing.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { ITEM_CREDIT_BYTES } from "../../contract/input/request-limits.js";
import type { CallerSignal } from "../../platform/tracing/send-spans.js";
import { BODY_TOO_LARGE, isTransient } from "../transport/call-outcome.js";
import { OutageClock } from "../transport/outage-clock.js";
import { CREDIT_WAIT_MS } from "./fixed-limits.js";
import { MeshRejection, unavailable } from "./mesh-rejection.js";
import { isReserveExhausted } from "./writer-scope.js";

const KIB = 1_024;
/** Credit assumed until the first response. */
const INITIAL_CREDIT_BYTES = 256 * KIB;
/** Credit assumed if the response grants none, as when the node has just lost its leadership. */
const DEFAULT_CREDIT_BYTES = 4_096 * KIB;
/** Keeps a call below 1,000 items and nginx's default body limit. A larger item is sent alone. */
const MAX_CALL_BYTES = 896 * KIB;
const MIN_CALL_BYTES = 32 * KIB;
const CALL_GROWTH = 1.02;
export const MAX_CALLS_IN_FLIGHT = 4;
/** Writes that may wait for credit. Further ones are rejected as "overloaded". */
export const MAX_WAITING_ITEMS = 50_000;
export const MAX_WAITING_DATA_BYTES = 128 * KIB * KIB;

export interface Failed {
  readonly $case: "failed";
  readonly error: unknown;
}

export interface BatchResponse<Outcome> {
  /** One outcome for each item, in order. */
  readonly outcomes: readonly (Outcome | Failed)[];
  readonly creditBytes?: number | undefined;
}

export interface BatcherOptions<Item, Outcome> {
  /** @param sender identifies this batcher to the leader */
  readonly send: (items: Item[], sender: string) => Promise<BatchResponse<Outcome>>;
  readonly dataBytesOf: (item: Item) => number;
  /**
   * Returns an item's ordering key. Concurrent calls can overtake each other, so each key is in at most one
   * call in flight.
   */
  readonly keyOf?: (item: Item) => string | undefined;
  /** Whether the items of a key must wait for another batcher. See `resumeAfter`. */
  readonly isBlocked?: (key: string) => boolean;
  /** How long items may wait before the first of them is sent. Default: no limit. */
  readonly maxWaitMs?: number;
  /** Restarts that wait after a Redis outage. */
  readonly outage?: OutageClock;
  readonly maxCallsInFlight?: number;
}

/** The items of one `add`. They may be spread over several calls. */
interface Group<Item, Outcome> {
  readonly items: readonly Item[];
  readonly dataBytes: readonly number[];
  readonly outcomes: (Outcome | Failed)[];
  readonly caller: CallerSignal | undefined;
  readonly addedAtMs: number;
  readonly resolve: (outcomes: readonly (Outcome | Failed)[]) => void;
  /** Number of items that have left the queue, and of those that have an outcome. */
  dequeued: number;
  settled: number;
  next: Group<Item, Outcome> | undefined;
}

interface Call<Item, Outcome> {
  readonly items: Item[];
  readonly parts: { readonly group: Group<Item, Outcome>; readonly from: number; to: number }[];
  readonly keys: string[];
  bytes: number;
}

export class Batcher<Item, Outcome> {
  readonly #options: BatcherOptions<Item, Outcome>;
  readonly #sender = randomUUID();
  readonly #keysInFlight = new Set<string>();
  #firstGroup: Group<Item, Outcome> | undefined;
  #lastGroup: Group<Item, Outcome> | undefined;
  #waitingItems = 0;
  #waitingDataBytes = 0;
  #creditBytes = INITIAL_CREDIT_BYTES;
  /** Lowered when a call may have been too large for a proxy. It recovers slowly. */
  #maxCallBytes = MAX_CALL_BYTES;
  #inFlightBytes = 0;
  #callsInFlight = 0;
  #isScheduled = false;
  /** Whether the latest call had to leave items for the next one. */
  #lastCallLeftItems = false;
  /** The latest rate limit or outage that delayed a call. Items that expire behind it fail with it. */
  #obstacle: { readonly error: MeshRejection; readonly atMs: number } | undefined;
  #onCapacity: (() => void) | undefined;

  constructor(options: BatcherOptions<Item, Outcome>) {
    this.#options = options;
  }

  /**
   * Resolves with an outcome for each item, in order, and never rejects.
   * @param caller if it is aborted, items that are still waiting fail with its reason
   */
  add(items: readonly Item[], caller?: CallerSignal): Promise<readonly (Outcome | Failed)[]> {
    if (items.length === 0) return Promise.resolve([]);
    if (
      this.#waitingItems >= MAX_WAITING_ITEMS ||
      this.#waitingDataBytes >= MAX_WAITING_DATA_BYTES
    ) {
      const error = unavailable(
        "overloaded",
        "not accepted: too many submissions or steps are waiting",
      );
      return Promise.resolve(items.map(() => ({ $case: "failed", error })));
    }
    return new Promise((resolve) => {
      const group: Group<Item, Outcome> = {
        items,
        dataBytes: items.map(this.#options.dataBytesOf),
        outcomes: [],
        caller,
        addedAtMs: performance.now(),
        resolve,
        dequeued: 0,
        settled: 0,
        next: undefined,
      };
      if (this.#lastGroup === undefined) this.#firstGroup = group;
      else this.#lastGroup.next = group;
      this.#lastGroup = group;
      this.#waitingItems += items.length;
      for (const bytes of group.dataBytes) this.#waitingDataBytes += bytes;
      caller?.onStage?.("waiting");
      this.#schedule();
    });
  }

  /** Call it with the outcomes of the items that blocked a key. */
  resumeAfter(outcomes: readonly (Outcome | Failed)[]): void {
    this.#failWaitingForMemory(outcomes);
    this.#schedule();
  }

  /** Resolves when the waiting items fit into the credit. A later call replaces this one, which never resolves. */
  async waitForCapacity(): Promise<void> {
    if (!this.#fitsCredit()) await new Promise<void>((resolve) => (this.#onCapacity = resolve));
  }

  #fitsCredit(): boolean {
    return this.#waitingItems * ITEM_CREDIT_BYTES + this.#waitingDataBytes <= this.#creditBytes;
  }

  /** Waits for the end of the iteration, so that writes that arrive together share a call. */
  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(() => {
      this.#isScheduled = false;
      this.#flush();
    });
  }

  #flush(): void {
    const { maxCallsInFlight = MAX_CALLS_IN_FLIGHT } = this.#options;
    while (this.#callsInFlight < maxCallsInFlight && this.#inFlightBytes < this.#creditBytes) {
      const call = this.#buildCall();
      if (call.items.length === 0) break;
      const leavesItems = this.#firstGroup !== undefined;
      void this.#send(call, this.#lastCallLeftItems || leavesItems);
      this.#lastCallLeftItems = leavesItems;
    }
    if (this.#onCapacity === undefined || !this.#fitsCredit()) return;
    this.#onCapacity();
    this.#onCapacity = undefined;
  }

  /** A call takes at most half of the credit, so that the next one can be sent before its response. */
  #buildCall(): Call<Item, Outcome> {
    const { keyOf, isBlocked, maxWaitMs = Infinity, outage = OutageClock.FIXED } = this.#options;
    const maxBytes = Math.min(this.#maxCallBytes, this.#creditBytes / 2);
    const call: Call<Item, Outcome> = { items: [], parts: [], keys: [], bytes: 0 };
    const expiredBeforeMs = performance.now() - maxWaitMs;
    const { error, atMs = -Infinity } = this.#obstacle ?? {};
    let expiryError = atMs > expiredBeforeMs ? error : undefined;
    for (let group = this.#firstGroup; group !== undefined; group = this.#firstGroup) {
      if (group.caller?.aborted === true) {
        this.#failFirstGroup(group, group.caller.reason);
        continue;
      }
      if (group.dequeued === 0 && Math.max(group.addedAtMs, outage.endMs) < expiredBeforeMs) {
        const message = `not accepted: waited ${maxWaitMs} ms for the overloaded mesh`;
        this.#failFirstGroup(group, (expiryError ??= unavailable("overloaded", message)));
        continue;
      }
      const part = { group, from: group.dequeued, to: group.dequeued };
      for (; part.to < group.items.length; part.to += 1) {
        const item = group.items[part.to] as Item;
        const bytes = ITEM_CREDIT_BYTES + (group.dataBytes[part.to] ?? 0);
        const key = keyOf?.(item);
        if (call.items.length > 0 && call.bytes + bytes > maxBytes) break;
        if (key !== undefined && (this.#keysInFlight.has(key) || isBlocked?.(key) === true)) break;
        if (key !== undefined) call.keys.push(key);
        call.items.push(item);
        call.bytes += bytes;
      }
      if (part.to > part.from) {
        call.parts.push(part);
        group.caller?.onStage?.("connecting");
      }
      this.#dequeue(group, part.to);
      if (part.to < group.items.length) break;
    }
    return call;
  }

  async #send({ items, parts, keys, bytes }: Call<Item, Outcome>, isSplit: boolean): Promise<void> {
    const sentAtMs = performance.now();
    this.#callsInFlight += 1;
    this.#inFlightBytes += bytes;
    for (const key of keys) this.#keysInFlight.add(key);
    let outcomes: readonly (Outcome | Failed)[];
    try {
      outcomes = await this.#sendOrSplit(items, isSplit);
    } catch (error) {
      outcomes = items.map(() => ({ $case: "failed", error }));
      this.#failWaiting(error, sentAtMs);
    }
    this.#callsInFlight -= 1;
    this.#inFlightBytes -= bytes;
    for (const key of keys) this.#keysInFlight.delete(key);
    let position = 0;
    for (const { group, from, to } of parts) {
      for (let index = from; index < to; index += 1, position += 1) {
        group.outcomes[index] = outcomes[position] as Outcome | Failed;
      }
      settle(group, to - from);
    }
    if (keys.length > 0) this.#failWaitingForMemory(outcomes);
    // Callers that just got a response often write again in this iteration.
    if (this.#firstGroup !== undefined) this.#schedule();
  }

  /** Sends the items in halves, one after the other, if a proxy rejects them as too large. */
  async #sendOrSplit(items: Item[], isSplit: boolean): Promise<readonly (Outcome | Failed)[]> {
    const { send, dataBytesOf } = this.#options;
    try {
      const response = await (isSplit ? this.#sendPaced(items) : send(items, this.#sender));
      this.#creditBytes = response.creditBytes ?? DEFAULT_CREDIT_BYTES;
      this.#maxCallBytes = Math.min(MAX_CALL_BYTES, this.#maxCallBytes * CALL_GROWTH);
      return response.outcomes;
    } catch (error) {
      const code = error instanceof MeshRejection ? error.problem.code : undefined;
      if (items.length > 1 && (code === BODY_TOO_LARGE || code === "outcome_unknown")) {
        const bytes = items.reduce((sum, item) => sum + ITEM_CREDIT_BYTES + dataBytesOf(item), 0);
        this.#maxCallBytes = Math.max(MIN_CALL_BYTES, Math.min(this.#maxCallBytes, bytes / 2));
      }
      if (code !== BODY_TOO_LARGE) throw error;
      if (items.length === 1) return [{ $case: "failed", error }];
    }
    const [first, second] = [items.slice(0, items.length >> 1), items.slice(items.length >> 1)];
    const firstOutcomes = await this.#sendOrSplit(first, true);
    const secondOutcomes = await this.#sendOrSplit(second, true).catch((error: unknown) =>
      second.map((): Failed => ({ $case: "failed", error })),
    );
    return [...firstOutcomes, ...secondOutcomes];
  }

  /** Waits out rate limits. They count calls, and the caller did not choose to split its write into several. */
  async #sendPaced(items: Item[]): Promise<BatchResponse<Outcome>> {
    const deadlineMs = performance.now() + CREDIT_WAIT_MS;
    for (;;) {
      try {
        return await this.#options.send(items, this.#sender);
      } catch (error) {
        if (!(error instanceof MeshRejection) || error.problem.code !== "rate_limited") throw error;
        const { retryAfterMs } = error.problem;
        if (performance.now() + retryAfterMs > deadlineMs) throw error;
        this.#obstacle = { error, atMs: performance.now() };
        await sleep(retryAfterMs);
      }
    }
  }

  /** Fails the items that waited through all the retries of a failed call, because they would fail too. */
  #failWaiting(cause: unknown, addedByMs: number): void {
    if (!(cause instanceof MeshRejection) || !isTransient(cause.problem)) return;
    const error =
      cause.problem.code === "outcome_unknown"
        ? unavailable("no_leader", "not accepted: the leader did not respond to an earlier call")
        : cause;
    this.#obstacle = { error, atMs: performance.now() };
    while (this.#firstGroup !== undefined && this.#firstGroup.addedAtMs <= addedByMs) {
      this.#failFirstGroup(this.#firstGroup, error);
    }
    this.#schedule();
  }

  /** An item that a full Redis has rejected is sent again, so later ones with its key must not overtake it. */
  #failWaitingForMemory(outcomes: readonly (Outcome | Failed)[]): void {
    const errors = outcomes.map((outcome) => (outcome as Partial<Failed> | undefined)?.error);
    const error = errors.find(isReserveExhausted);
    if (error === undefined) return;
    while (this.#firstGroup !== undefined) this.#failFirstGroup(this.#firstGroup, error);
  }

  #failFirstGroup(group: Group<Item, Outcome>, error: unknown): void {
    const { dequeued, items, outcomes } = group;
    this.#dequeue(group, items.length);
    for (let position = dequeued; position < items.length; position += 1)
      outcomes[position] = { $case: "failed", error };
    settle(group, items.length - dequeued);
  }

  /** Removes the items of the first group up to, but not including, `to`. */
  #dequeue(group: Group<Item, Outcome>, to: number): void {
    for (; group.dequeued < to; group.dequeued += 1) {
      this.#waitingItems -= 1;
      this.#waitingDataBytes -= group.dataBytes[group.dequeued] ?? 0;
    }
    if (to < group.items.length) return;
    this.#firstGroup = group.next;
    group.next = undefined;
    if (this.#firstGroup === undefined) this.#lastGroup = undefined;
  }
}

function settle<Item, Outcome>(group: Group<Item, Outcome>, count: number): void {
  group.settled += count;
  if (group.settled === group.items.length) group.resolve(group.outcomes);
}
