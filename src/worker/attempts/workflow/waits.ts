// Decides which open wait ends next, and describes the open waits to the mesh when the task is suspended.
import type { Suspension } from "../../../gen/mesh/v1/steps.js";
import { CallKind } from "../../../gen/mesh/v1/workflow.js";
import { monotonicMs, startTimer } from "../real-time.js";
import type { Operation } from "./operation.js";
import type { Run } from "./run.js";

const REFRESH_INTERVAL_MS = 1_000;
/** A suspension can name a limited number of waits. Further children are noticed along with these. */
const MAX_CHILD_IDS = 900;
const MAX_LABELS = 30;

export interface WaitEnd {
  /** By the mesh's clock. */
  readonly atMs: number;
  readonly end: () => void;
}

export interface Wait {
  /** By the mesh's clock. */
  wakeAtMs?(): number | undefined;
  onWake?(): void;
  /** Present if it waits for something that only the mesh can see. Returns that, if it has happened. */
  poll?(): WaitEnd | undefined;
  /** The event that it consumes, and the turn in which it began. */
  readonly claim?: { readonly event: string; readonly turn: number };
  describe(suspension: Suspension): unknown;
}

export function noWaits(): Suspension {
  return { sleeps: [], events: [], retries: [], childIds: [], children: false };
}

export class Waits {
  /** Whether a wait may have ended since the last decision. */
  mayBeDue = false;
  readonly #run: Run;
  readonly #waits = new Map<Operation, Wait>();
  #stopTimer: (() => void) | undefined;
  #refreshAtMs: number | undefined;
  #isRefreshing = false;

  constructor(run: Run) {
    this.#run = run;
  }

  add(operation: Operation, wait: Wait): void {
    if (operation.isDropped || this.#run.isEnding) return;
    this.#waits.set(operation, wait);
    this.recheck();
  }

  recheck(): void {
    this.mayBeDue = true;
    this.#run.turns.schedule();
  }

  remove(operation: Operation): void {
    this.#waits.delete(operation);
    if (this.#waits.size === 0) this.#stopTimer?.();
  }

  clear(): void {
    this.#waits.clear();
    this.#stopTimer?.();
  }

  /** Ends the earliest wait that is over, and returns whether there was one. */
  decide(): boolean {
    this.mayBeDue = false;
    if (this.#waits.size === 0) return false;
    this.#stopTimer?.();
    const { ledger } = this.#run;
    const live = this.#live();
    this.#checkRules(live);
    const isRemote = live.some(([, wait]) => wait.poll !== undefined);
    // Only a response from after a wake time proves that no event or child came first.
    const nowMs = isRemote ? (ledger.response?.nowMs ?? -Infinity) : ledger.nowMs;
    const due: [Operation, WaitEnd][] = [];
    for (const [operation, wait] of live) {
      const atMs = wait.wakeAtMs?.() ?? Infinity;
      const end = wait.poll?.() ?? (atMs <= nowMs && { atMs, end: () => wait.onWake?.() });
      if (end) due.push([operation, end]);
    }
    if (!this.#run.isActive) return false;
    if (due.length === 0) this.#arm(live, isRemote);
    due.sort(([, a], [, b]) => a.atMs - b.atMs);
    for (const [index, [operation, { end }]] of due.entries()) {
      // An invocation takes nothing from other waits, so many can share a commit.
      if (index > 0 && operation.kind !== CallKind.INVOKE) break;
      this.remove(operation);
      end();
    }
    return due.length > 0;
  }

  /** Undefined if no wait is live. */
  suspension(): Suspension | undefined {
    const live = this.#live();
    if (live.length === 0) return undefined;
    const knownEvents = this.#run.ledger.response?.knownEvents ?? 0;
    const all = noWaits();
    for (const [, wait] of live) wait.describe(all);
    const labels = (names: string[]): string[] => [...new Set(names)].slice(0, MAX_LABELS);
    const delayMs = this.#delayMs(live);
    return {
      ...all,
      sleeps: labels(all.sleeps),
      events: labels(all.events),
      retries: labels(all.retries),
      childIds: all.childIds.slice(0, MAX_CHILD_IDS),
      knownEvents,
      snoozeMs: delayMs === Infinity ? undefined : delayMs,
    };
  }

  #live(): [Operation, Wait][] {
    return [...this.#waits].filter(([operation]) => !operation.isDormant);
  }

  /** A dormant wait may have been revived since its call. */
  #checkRules(live: readonly [Operation, Wait][]): void {
    const turns = new Map<string, number>();
    for (const [operation, { claim }] of live) {
      if (!this.#run.isActive) return;
      operation.scope.checkOverlap();
      if (claim === undefined) continue;
      if ((turns.get(claim.event) ?? claim.turn) !== claim.turn)
        operation.stop(
          `an earlier wait for the event "${claim.event}" is still open, and would take the event from this one: ` +
            "reuse the promise of the first wait, or use distinct names. Then deploy and retry the task",
        );
      turns.set(claim.event, claim.turn);
    }
  }

  #delayMs(live: readonly [Operation, Wait][]): number {
    const atMs = live.reduce((min, [, wait]) => Math.min(min, wait.wakeAtMs?.() ?? min), Infinity);
    return Math.max(0, Math.ceil(atMs - this.#run.ledger.nowMs));
  }

  /** The timer fires only if the run stays busy, and so is not suspended. */
  #arm(live: readonly [Operation, Wait][], isRemote: boolean): void {
    if (this.#isRefreshing) return;
    let delayMs = this.#delayMs(live);
    if (isRemote) {
      this.#refreshAtMs ??= monotonicMs() + REFRESH_INTERVAL_MS;
      delayMs = Math.min(delayMs, Math.max(0, this.#refreshAtMs - monotonicMs()));
    }
    const onTimer = isRemote ? () => void this.#refresh() : () => this.recheck();
    if (delayMs < Infinity) this.#stopTimer = startTimer(delayMs, onTimer);
  }

  async #refresh(): Promise<void> {
    this.#isRefreshing = true;
    await this.#run.sync(true);
    this.#isRefreshing = false;
    this.#refreshAtMs = undefined;
    this.recheck();
  }
}
