// Serves all the event listeners of a connection from one watch. Each listener has its own position. When one joins,
// the watch restarts at the earliest position, and every listener skips what it already has.
import { setTimeout as sleep } from "node:timers/promises";
import type { WatchTasksResponse as Change } from "../../gen/mesh/v1/task_service.js";
import { WeightedSemaphore } from "../../platform/collections/weighted-semaphore.js";
import { WATCH_RETRY_MS } from "../../rpc/calls/fixed-limits.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import type { WatchPosition, WatchRequest, WatchStep } from "../../rpc/calls/task-watch.js";
import { isTransient } from "../../rpc/transport/call-outcome.js";
import { MAX_WATCH_FILTER_ITEMS } from "../../rpc/transport/fixed-limits.js";
import { isAborted } from "../../rpc/transport/is-aborted.js";
import { startTimer } from "../../worker/attempts/real-time.js";
import { MAX_TIMEOUT_MS } from "../client/fixed-limits.js";

/** How long a watch delivers before it restarts for new listeners. */
const MIN_WATCH_MS = 20;
/** Short watches that find where listeners start. */
const MAX_PROBES = 8;
/** A listener that reads this much too slowly leaves the watch, and joins again when it has caught up. */
const MAX_UNREAD_STEPS = 1_000;

type OpenWatch = (request: WatchRequest, signal: AbortSignal) => AsyncIterable<WatchStep>;
export type Subscription = Pick<WatchRequest, "queue" | "type" | "from">;

interface Listener extends Pick<Subscription, "queue" | "type"> {
  /** It has been given everything before this position. */
  next: WatchPosition;
  readonly unread: WatchStep[];
  isAttached: boolean;
  error?: MeshRejection;
  wake?: () => void;
}

export class SharedWatch {
  readonly #open: OpenWatch;
  readonly #probeSlots = new WeightedSemaphore(MAX_PROBES);
  /** The probes that have yet to be sent, by their position. */
  readonly #probes = new Map<string, Promise<WatchStep | undefined>>();
  readonly #joining = new Set<Listener>();
  /** The listeners of the current watch, by queue. */
  readonly #served = new Map<string, Set<Listener>>();
  #listenerCount = 0;
  /** Aborted when the last listener leaves. */
  #inUse = new AbortController();
  #isRunning = false;
  /** Set while the current watch may be restarted. */
  #restart: (() => void) | undefined;

  constructor(open: OpenWatch) {
    this.#open = open;
  }

  /** Like a watch of one queue and type, with its notices. Abort the signal to end it. */
  async *listen(
    { queue, type, from }: Subscription,
    signal: AbortSignal,
  ): AsyncIterable<WatchStep> {
    if (signal.aborted) return;
    let listener: Listener | undefined;
    const leave = (): void => {
      signal.removeEventListener("abort", leave);
      if (listener !== undefined) this.#detach(listener);
      if ((this.#listenerCount -= 1) > 0) return;
      this.#inUse.abort();
      this.#inUse = new AbortController();
      this.#probes.clear();
    };
    this.#listenerCount += 1;
    signal.addEventListener("abort", leave);
    try {
      const first = await this.#probe(queue, from);
      if (first === undefined) return;
      listener = { queue, type, next: first.next, unread: [first], isAttached: false };
      while (!isAborted(signal)) {
        if (listener.unread.length > 0) yield* listener.unread.splice(0);
        else if (listener.error !== undefined) throw listener.error;
        else await this.#waitForSteps(listener);
      }
    } finally {
      if (!isAborted(signal)) leave();
    }
  }

  /** Returns the first step of a watch, which has no changes. Listeners that start together share it. */
  #probe(queue: string, from: WatchPosition | undefined): Promise<WatchStep | undefined> {
    const [key, { signal }] = [`${from?.index}-${from?.position}`, this.#inUse];
    const send = async (): Promise<WatchStep | undefined> => {
      await this.#probeSlots.acquire(1, MAX_TIMEOUT_MS);
      if (!signal.aborted) this.#probes.delete(key);
      try {
        const request = { ids: [], type: "", queue, from, notices: true };
        for await (const step of this.#open(request, signal)) return step;
        return undefined;
      } finally {
        this.#probeSlots.release(1);
      }
    };
    const probe = this.#probes.get(key) ?? send();
    this.#probes.set(key, probe);
    return probe;
  }

  #waitForSteps(listener: Listener): Promise<void> {
    if (!listener.isAttached) {
      listener.isAttached = true;
      this.#joining.add(listener);
      if (this.#isRunning) this.#restart?.();
      else void this.#run();
    }
    return new Promise((resolve) => (listener.wake = resolve));
  }

  #detach(listener: Listener): void {
    listener.isAttached = false;
    listener.wake?.();
    this.#joining.delete(listener);
    const others = this.#served.get(listener.queue);
    if (others?.delete(listener) === true && others.size === 0) this.#served.delete(listener.queue);
  }

  #servedListeners(): Listener[] {
    return [...this.#served.values()].flatMap((listeners) => [...listeners]);
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    while (this.#joining.size + this.#served.size > 0) {
      for (const one of this.#joining)
        this.#served.set(one.queue, (this.#served.get(one.queue) ?? new Set()).add(one));
      this.#joining.clear();
      try {
        await this.#follow();
      } catch (error) {
        if (error instanceof MeshRejection && !isTransient(error.problem))
          for (const one of this.#servedListeners()) this.#detach(Object.assign(one, { error }));
        else await sleep(WATCH_RETRY_MS);
      }
    }
    this.#isRunning = false;
  }

  /** Runs one watch, until a listener joins or all have left. */
  async #follow(): Promise<void> {
    const stop = new AbortController();
    const stopSignal = AbortSignal.any([stop.signal, this.#inUse.signal]);
    let position = this.#servedListeners()
      .map(({ next }) => next)
      .reduce((earliest, next) => (isBefore(next, earliest) ? next : earliest));
    let stopTimer: (() => void) | undefined;
    const allowRestart = (): void => {
      this.#restart = () => stop.abort();
      if (this.#joining.size > 0) stop.abort();
    };
    try {
      for await (const step of this.#open(
        requestOf([...this.#served.keys()], position),
        stopSignal,
      )) {
        if (stopSignal.aborted) break;
        stopTimer ??= startTimer(MIN_WATCH_MS, allowRestart);
        if (step.kind === "changes") this.#deliver(step.changes, step.next);
        else this.#reset(step, position);
        position = step.next;
      }
    } finally {
      stopTimer?.();
      stop.abort();
      this.#restart = undefined;
      for (const one of this.#servedListeners())
        if (isBefore(one.next, position)) one.next = position;
    }
  }

  #deliver(changes: readonly Change[], next: WatchPosition): void {
    for (const queue of new Set(changes.map((change) => change.queue))) {
      const ofQueue = changes.filter((change) => change.queue === queue);
      for (const listener of this.#served.get(queue) ?? []) {
        const own = ofQueue.filter(
          (change) =>
            !isBefore(change, listener.next) &&
            (change.notice !== undefined || change.type === listener.type),
        );
        if (own.length > 0) this.#give(listener, { kind: "changes", changes: own, next });
      }
    }
  }

  /** It concerns the listeners that had yet to pass the gap, or all if the watch has moved back to another log. */
  #reset(step: WatchStep, position: WatchPosition): void {
    for (const listener of this.#servedListeners())
      if (isBefore(listener.next, step.next) || isBefore(step.next, position))
        this.#give(listener, step);
  }

  #give(listener: Listener, step: WatchStep): void {
    listener.next = step.next;
    if (listener.unread.push(step) >= MAX_UNREAD_STEPS) this.#detach(listener);
    listener.wake?.();
  }
}

/** Asks for all queues if there are too many to list. */
function requestOf(queues: string[], from: WatchPosition): WatchRequest {
  const request = { ids: [], type: "", queue: "", from, notices: true };
  if (queues.length === 1) return { ...request, queue: queues.join() };
  return queues.length > MAX_WATCH_FILTER_ITEMS ? request : { ...request, queues: { queues } };
}

function isBefore(one: WatchPosition, other: WatchPosition): boolean {
  return one.index < other.index || (one.index === other.index && one.position < other.position);
}
