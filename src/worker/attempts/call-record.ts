// Records the calls of a handler that were not triggered by the outcome of an earlier call.
//
// Most calls are prompted by an outcome, so a replay that repeats the outcomes repeats the calls. An
// *unprompted* call follows a native timer or I/O, and may be the result of a race against a step. It is stored
// in a `call:N` marker before it has any effect, and a replay waits for it (replay.ts).
import { StepKind } from "../../gen/mesh/v1/steps.js";
import { NonRetryableError } from "./handler.js";
import type { StepLog, StoredStep } from "./step-log.js";

export interface Call {
  /** Such as `step "charge"`. */
  readonly label: string;
  /** Identifies the call. It is the same in every run. */
  readonly key: string;
  readonly isUnprompted: boolean;
  /** The number of outcomes that the handler had received when it made the call. */
  readonly deliveriesBefore: number;
  /** No earlier run stored the call's outcome. */
  isLive: boolean;
  /** The call's outcome has a position in the step log, but has not reached the handler. */
  isSettling: boolean;
  /** A marker lists the call as open. */
  isListed: boolean;
}

/** The value of a `call:N` marker. */
export interface CallMarker {
  readonly key: string;
  /** Time since the handler was called. */
  readonly afterMs: number;
  /** The number of the first marker of the same run. */
  readonly run: number;
  /**
   * When new outcomes reached the handler since the previous marker, on the same clock as `afterMs`. Log times
   * are unsuitable because a stalled mesh commits late.
   */
  readonly arrivals: readonly (readonly [key: string, afterMs: number])[];
  /**
   * The other calls that were open, if there were any. Calls that an earlier marker has listed are omitted,
   * unless their outcome precedes this marker.
   */
  readonly open?: readonly string[] | undefined;
}

/** Keeps a marker below the size limit of a step. The next marker lists the rest. */
const MAX_LISTED_CALLS = 3_000;
/** Limits the size of a marker. Only the latest arrivals are kept. */
const MAX_ARRIVALS = 200;
/** The labels of calls whose responses are not stored, and which a replay therefore cannot withhold. */
const REQUEST_LABEL = /^(?:submit |results$)/;

export class CallRecord {
  /** Calls whose outcome has not reached the handler. */
  readonly open = new Set<Call>();
  /** The number of outcomes that have reached the handler. */
  deliveries = 0;
  /** Whether any call so far has followed a native timer or I/O. */
  hasUnprompted = false;
  readonly #log: StepLog;
  readonly #elapsedMs: () => number;
  readonly #onWriteFailed: (error: Error) => Promise<never>;
  /** The steps and waits in `open`. */
  readonly #openSteps = new Set<Call>();
  /** How often each label was called. A step is called again after it has failed. */
  readonly #counts = new Map<string, number>();
  /** For each step and wait whose outcome has reached the handler, the value of `deliveries` after it. */
  readonly #deliveryOrdinalOf = new Map<string, number>();
  #arrivals: [string, number][] = [];
  #firstMarkerNumber: number | undefined;
  #lastMarkerNumber: number | undefined;
  #written: Promise<unknown> | undefined;

  /** @param onWriteFailed determines how `written` settles after a failed write */
  constructor(
    log: StepLog,
    elapsedMs: () => number,
    onWriteFailed: (error: Error) => Promise<never>,
  ) {
    this.#onWriteFailed = onWriteFailed;
    this.#log = log;
    this.#elapsedMs = elapsedMs;
  }

  get counts(): ReadonlyMap<string, number> {
    return this.#counts;
  }

  /** Resolves once the markers so far are durable. No call may have an effect before that. */
  get written(): Promise<unknown> | undefined {
    return this.#written;
  }

  begin(label: string, isNewTurn: boolean): Call {
    const isUnprompted = isNewTurn && this.#counts.size > 0;
    this.hasUnprompted ||= isUnprompted;
    const count = (this.#counts.get(label) ?? 0) + 1;
    this.#counts.set(label, count);
    const call = {
      label,
      key: `${count} ${label}`,
      isUnprompted,
      deliveriesBefore: this.deliveries,
      isLive: false,
      isSettling: false,
      isListed: false,
    };
    this.open.add(call);
    if (!REQUEST_LABEL.test(label)) this.#openSteps.add(call);
    return call;
  }

  /** Whether the call may have won a race against a step or wait. */
  isContested(call: Call): boolean {
    return call.isUnprompted && this.#openSteps.size > (this.#openSteps.has(call) ? 1 : 0);
  }

  /** Whether the handler has received another outcome since it made the call. */
  isOvertaken({ deliveriesBefore }: Call): boolean {
    return this.deliveries > deliveriesBefore;
  }

  /** The ordinal of the call's outcome among all that the handler has received, or Infinity. */
  deliveryOrdinalOf(key: string): number {
    return this.#deliveryOrdinalOf.get(key) ?? Infinity;
  }

  close(call: Call): void {
    if (this.#openSteps.has(call)) this.#deliveryOrdinalOf.set(call.key, this.deliveries + 1);
    if (!this.discard(call)) return;
    this.deliveries += 1;
    if (!call.isLive) return;
    if (this.#arrivals.push([call.key, Math.round(this.#elapsedMs())]) > MAX_ARRIVALS)
      this.#arrivals.shift();
  }

  /** Removes a call without counting an outcome. Returns whether it was open. */
  discard(call: Call): boolean {
    this.#openSteps.delete(call);
    return this.open.delete(call);
  }

  wasCalled(key: string): boolean {
    return Number.parseInt(key, 10) <= (this.#counts.get(labelOf(key)) ?? 0);
  }

  writeMarker(call: Call): void {
    this.#lastMarkerNumber ??= Math.max(
      0,
      ...Array.from(this.#log.markers("call:"), ([n]) => Number(n)),
    );
    const listed: string[] = [];
    for (const other of this.#openSteps) {
      if (listed.length >= MAX_LISTED_CALLS) break;
      if (other === call || !other.isLive || (other.isListed && !other.isSettling)) continue;
      other.isListed = true;
      listed.push(other.key);
    }
    const marker: CallMarker = {
      key: call.key,
      afterMs: Math.round(this.#elapsedMs()),
      run: (this.#firstMarkerNumber ??= this.#lastMarkerNumber + 1),
      arrivals: this.#arrivals,
      open: this.open.size > 1 ? listed : undefined,
    };
    this.#lastMarkerNumber += 1;
    this.#arrivals = [];
    this.#written = this.#write(call, `call:${this.#lastMarkerNumber}`, marker);
    // A sleep or wait does not await its marker, so prevent an unhandled rejection.
    this.#written.catch(() => undefined);
  }

  async #write({ label }: Call, name: string, marker: CallMarker): Promise<void> {
    try {
      await Promise.all([this.#written, this.#log.appendMarker(name, JSON.stringify(marker))]);
    } catch (error) {
      await this.#onWriteFailed(
        error instanceof NonRetryableError ? recordFullError(label, error) : (error as Error),
      );
    }
  }
}

function recordFullError(label: string, cause: Error): Error {
  return new NonRetryableError(
    `the task's step storage is too full to record that it reached ${label}: ${cause.message}. ` +
      "Move loops that mix I/O with ctx.submit inside a step, or split the work into child tasks",
    { cause },
  );
}

export function labelOf(key: string): string {
  return key.slice(key.indexOf(" ") + 1);
}

export function labelFor({ kind, name }: Pick<StoredStep, "kind" | "name">): string {
  if (kind === StepKind.RUN) return `step "${name}"`;
  return `${kind === StepKind.SLEEP ? "sleep" : "waitForEvent"} "${name}"`;
}
