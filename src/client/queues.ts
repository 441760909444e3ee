// Named queues as a client sees them and sets them. A queue need not be created: it is there once it is named.
import type { CallLimits } from "../calls/mesh-caller.js";
import type { QueueCalls } from "../calls/queue-calls.js";
import { newOperation } from "../api/operation-id.js";
import type { Operation } from "../gen/mesh/v1/operation.js";
import type { Queue as WireQueue } from "../gen/mesh/v1/queue_service.js";
import { PAGE_ITEMS } from "./fixed-bounds.js";
import type { CallOptions, OpenCalls } from "./open-calls.js";
import { hasEach, holdTo, requireText, type Rules, WHOLE, withoutNulls } from "./option-rules.js";
import { itemsOf } from "./pages.js";

/** What can be set for a queue; what is left out has no limit, and weight 1. */
export interface QueueLimits {
  /** Tasks that run at a time over the whole mesh. */
  readonly concurrency?: number | undefined;
  /** At most `count` tasks begin in `perMs` milliseconds, `burst` of them at once after a pause. */
  readonly rate?:
    | { readonly count: number; readonly perMs: number; readonly burst?: number | undefined }
    | undefined;
  /** Starts for each one of a queue with weight 1. */
  readonly weight?: number | undefined;
}

export interface Queue {
  readonly name: string;
  /** None of its tasks begins; those that run go on. */
  readonly paused: boolean;
  readonly concurrency: number | null;
  readonly rate: { readonly count: number; readonly perMs: number; readonly burst: number } | null;
  readonly weight: number;
  /** Tasks by their state; null while Redis cannot tell. */
  readonly counts: QueueCounts | null;
}

export type QueueCounts = Readonly<
  Record<"scheduled" | "pending" | "running" | "completed" | "dead" | "cancelled", number>
>;

const RATE: Rules<NonNullable<QueueLimits["rate"]>> = { count: WHOLE, perMs: WHOLE, burst: WHOLE };
const LIMITS: Rules<QueueLimits> = {
  concurrency: WHOLE,
  rate: [hasEach("count", "perMs"), "must be an object with count and perMs"],
  weight: WHOLE,
};

export class Queues {
  readonly #queues: QueueCalls;
  readonly #calls: OpenCalls;

  /** @internal */
  constructor(queues: QueueCalls, calls: OpenCalls) {
    this.#queues = queues;
    this.#calls = calls;
  }

  /** Every queue that ever had a task, or for which something is set, by name. */
  list(options: CallOptions = {}): AsyncIterable<Queue> {
    return itemsOf(async (after) => {
      const page = { limit: PAGE_ITEMS, after };
      const answer = await this.#calls.run(options, ({ limits }) =>
        this.#queues.list(page, limits),
      );
      return { items: answer.queues.map(queueFrom), next: answer.nextAfter };
    });
  }

  async get(name: string, options: CallOptions = {}): Promise<Queue> {
    requireText("name", name);
    const queue = await this.#calls.run(options, ({ limits }) => this.#queues.get(name, limits));
    return queueFrom(queue);
  }

  /** Puts these limits in the place of those that were. */
  async limit(name: string, limits: QueueLimits, options: CallOptions = {}): Promise<Queue> {
    const given = withoutNulls(limits);
    holdTo(LIMITS, given);
    const { concurrency = 0, rate, weight = 0 } = given;
    if (rate !== undefined) holdTo(RATE, withoutNulls(rate), "rate.");
    const wireRate = rate && { ...rate, burst: rate.burst ?? 0 };
    const asked = { concurrency, rate: wireRate, weight };
    return this.#change(name, options, (operation, limits) =>
      this.#queues.limit({ name, limits: asked, operation }, limits),
    );
  }

  /** No task of the queue begins from the answer on; those that run go on. */
  async pause(name: string, options: CallOptions = {}): Promise<Queue> {
    return this.#change(name, options, (operation, limits) =>
      this.#queues.pause({ name, operation }, limits),
    );
  }

  /** Takes a pause back. */
  async resume(name: string, options: CallOptions = {}): Promise<Queue> {
    return this.#change(name, options, (operation, limits) =>
      this.#queues.resume({ name, operation }, limits),
    );
  }

  async #change(
    name: string,
    options: CallOptions,
    change: (operation: Operation, limits: CallLimits) => Promise<WireQueue>,
  ): Promise<Queue> {
    requireText("name", name);
    const operation = newOperation(Date.now());
    return queueFrom(await this.#calls.run(options, ({ limits }) => change(operation, limits)));
  }
}

function queueFrom({ controls, counts }: WireQueue): Queue {
  const { concurrency = 0, rate, weight = 1 } = controls?.limits ?? {};
  return {
    name: controls?.name ?? "",
    paused: controls?.paused ?? false,
    concurrency: concurrency === 0 ? null : concurrency,
    rate: rate ?? null,
    weight,
    counts: counts ?? null,
  };
}
