// What is set for named queues, as every node holds it in memory: it changes only by applying the
// log, so that a pause outlives the leader, and a new leader's rate limits go on where the last one's
// were.
import { hasKeyLimits } from "../../contract/input/concurrency-keys.js";
import type { CommandBatch, ConfigureQueueCommand } from "../../gen/mesh/v1/command.js";
import type {
  QueueControls,
  QueueLimits,
  QueueRecord,
  RateLimit,
} from "../../gen/mesh/v1/queue.js";

/** Queues for which something is set; past it a new one changes nothing, and the leader refuses it. */
export const MAX_CONFIGURED_QUEUES = 10_000;
export const DEFAULT_WEIGHT = 1;
export const NO_LIMITS: QueueLimits = { concurrency: 0, rate: undefined, weight: DEFAULT_WEIGHT };

interface Entry {
  readonly controls: QueueControls & { readonly limits: QueueLimits };
  rate: RateState;
}

/** Clients that predate per-key limits omit them, so only an empty rule removes them. */
function changedLimits(before: QueueLimits, change: QueueLimits | undefined): QueueLimits {
  if (change === undefined) return before;
  const perKey = change.perKey ?? before.perKey;
  return { ...change, perKey: hasKeyLimits(perKey) ? perKey : undefined };
}

export class QueueTable {
  readonly #byName = new Map<string, Entry>();
  /** How many of them have a rate limit: the starts of others need not be looked at. */
  #rated = 0;

  get size(): number {
    return this.#byName.size;
  }

  /** Undefined where nothing is set for the queue. */
  get(name: string): QueueControls | undefined {
    return this.#byName.get(name)?.controls;
  }

  isPaused(name: string): boolean {
    return this.#byName.get(name)?.controls.paused === true;
  }

  /** The limits of a queue; the defaults where none are set. */
  limitsOf(name: string): QueueLimits {
    return this.#byName.get(name)?.controls.limits ?? NO_LIMITS;
  }

  /** Those for which something is set, by people or by the configuration. */
  all(): Iterable<QueueControls> {
    return Array.from(this.#byName.values(), ({ controls }) => controls);
  }

  names(): Iterable<string> {
    return this.#byName.keys();
  }

  /** From when on the rate lets the next task of the queue start; 0 where it has no limit. */
  nextStartMs(name: string): number {
    const entry = this.#byName.get(name);
    const rate = entry?.controls.limits.rate;
    return entry === undefined || rate === undefined ? 0 : nextStartMs(rate, entry.rate);
  }

  /** Applies the commands of an entry. Reads no clock; the same log gives the same table. */
  apply(batch: CommandBatch): void {
    for (const { kind } of batch.commands) {
      if (kind?.$case === "configureQueue") this.configure(kind.value, batch.atMs);
      else if (kind?.$case === "assign" && this.#rated > 0) {
        for (const { queue } of kind.value.assignments) this.started(queue, batch.atMs);
      }
    }
  }

  /** As the command at `atMs` says. Nothing is kept of a queue for which nothing is set any more. */
  configure({ name, paused, limits, configured }: ConfigureQueueCommand, atMs: number): void {
    const before = this.#byName.get(name);
    if (before === undefined && this.#byName.size >= MAX_CONFIGURED_QUEUES) return;
    const after = {
      name,
      paused: paused ?? before?.controls.paused ?? false,
      limits: changedLimits(before?.controls.limits ?? NO_LIMITS, limits),
      configured:
        configured?.weight === 0 ? undefined : (configured ?? before?.controls.configured),
    };
    const { rate } = after.limits;
    const used = before?.rate ?? UNUSED_RATE;
    const isSameRate = isEqualRate(rate, before?.controls.limits.rate);
    this.#put(after, rate === undefined || isSameRate ? used : underLimit(rate, used, atMs));
  }

  /** A task of the queue started at `atMs`. */
  started(name: string, atMs: number): void {
    const entry = this.#byName.get(name);
    const rate = entry?.controls.limits.rate;
    if (entry !== undefined && rate !== undefined) entry.rate = afterStart(rate, entry.rate, atMs);
  }

  /** All there is, for a snapshot. */
  toSnapshot(): QueueRecord[] {
    return [...this.#byName.values()].map(({ controls, rate }) => ({
      controls,
      rateWholeMs: rate.wholeMs,
      rateParts: rate.parts,
    }));
  }

  /** Puts the content of a snapshot in the place of everything. */
  restore(records: readonly QueueRecord[]): void {
    this.#byName.clear();
    this.#rated = 0;
    for (const { controls, rateWholeMs, rateParts } of records) {
      if (controls === undefined) continue;
      const limits = controls.limits ?? NO_LIMITS;
      this.#put({ ...controls, limits }, { wholeMs: rateWholeMs, parts: rateParts });
    }
  }

  #put(controls: Entry["controls"], rate: RateState): void {
    const before = this.#byName.get(controls.name);
    if (before?.controls.limits.rate !== undefined) this.#rated -= 1;
    const { paused, limits, configured } = controls;
    if (!paused && configured === undefined && isEqualLimits(limits, NO_LIMITS)) {
      this.#byName.delete(controls.name);
      return;
    }
    if (controls.limits.rate !== undefined) this.#rated += 1;
    const kept = controls.limits.rate === undefined ? UNUSED_RATE : rate;
    this.#byName.set(controls.name, { controls, rate: kept });
  }
}

/** Of limits whose defaults are resolved. */
export function isEqualLimits(a: QueueLimits, b: QueueLimits): boolean {
  return (
    a.concurrency === b.concurrency &&
    a.weight === b.weight &&
    isEqualRate(a.rate, b.rate) &&
    a.perKey?.concurrency === b.perKey?.concurrency &&
    a.perKey?.ordered === b.perKey?.ordered &&
    isEqualRate(a.perKey?.rate, b.perKey?.rate)
  );
}

function isEqualRate(a: RateLimit | undefined, b: RateLimit | undefined): boolean {
  return a?.count === b?.count && a?.perMs === b?.perMs && a?.burst === b?.burst;
}

// The generic cell rate algorithm (ITU-T I.371, virtual scheduling) in whole numbers: a rate limit
// whose whole state is one time, the same on every node that saw the same starts.

/**
 * The theoretical arrival time: when the next start would come, were all of them spaced evenly. It is
 * `wholeMs` + `parts` / count, so that no start is rounded away; `0 <= parts < count`.
 */
export interface RateState {
  readonly wholeMs: number;
  readonly parts: number;
}

export const UNUSED_RATE: RateState = { wholeMs: 0, parts: 0 };

/** From when on the next task may start, milliseconds since the epoch. */
export function nextStartMs({ count, perMs, burst }: RateLimit, state: RateState): number {
  return state.wholeMs + Math.ceil((state.parts - (burst - 1) * perMs) / count);
}

/**
 * The state after a start at `atMs`. In any time from one start to another, w milliseconds later, fewer
 * than burst + (w + 1) × count / perMs tasks start.
 */
export function afterStart({ count, perMs }: RateLimit, state: RateState, atMs: number): RateState {
  // The clock counts whole milliseconds: who was due within the last one is not late.
  const isDue = state.wholeMs >= atMs || (state.wholeMs === atMs - 1 && state.parts > 0);
  const base = isDue ? state : { wholeMs: atMs, parts: 0 };
  const parts = base.parts + perMs;
  return { wholeMs: base.wholeMs + Math.floor(parts / count), parts: parts % count };
}

/**
 * The state under another limit that is set at `atMs`: what was used up stays so, but a queue never
 * waits longer than if it had used up its whole burst just now.
 */
export function underLimit(
  { count, perMs, burst }: RateLimit,
  { wholeMs, parts }: RateState,
  atMs: number,
): RateState {
  const exhaustedMs = atMs + Math.ceil((burst * perMs) / count);
  return { wholeMs: Math.min(wholeMs + (parts > 0 ? 1 : 0), exhaustedMs), parts: 0 };
}
