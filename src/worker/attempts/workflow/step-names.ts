// Numbers the repeated names of one sequence in call order.
import { RESERVED_STEP_PREFIX, STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { shortDigest } from "../mesh-requests.js";
import { tryIdOf } from "../steps/step-errors.js";
import { keyOf, type StepLog } from "../steps/step-log.js";

/** What remains of a numbered or nested name that is too long, before its digest. */
const SHORTENED_LENGTH = 200;
const FIRST_FAILURE = `${RESERVED_STEP_PREFIX}failed:1:`;

/** The rest of a loop's iteration, which an error had cut short before an operator retried its step. */
interface Resumption {
  readonly step: string;
  /** That step's counterpart in a later iteration. */
  readonly next: string;
  /** The records between these positions belong to later iterations. */
  readonly from: number;
  readonly to: number;
}

export class StepNames {
  readonly #log: StepLog;
  readonly #prefix: string;
  /** How often each name was used. */
  readonly #counts = new Map<string, number>();
  /** The latest retried step, with the positions between which its item was missing. */
  #retried: (Omit<Resumption, "next"> & { readonly section: number | undefined }) | undefined;
  #resumption: Resumption | undefined;

  constructor(log: StepLog, outerStep: string | undefined) {
    this.#log = log;
    this.#prefix = outerStep === undefined ? "" : `${outerStep}/`;
  }

  /** The name under which this call is stored. */
  next(kind: StepKind, name: string): string {
    const [counts, resumption] = [this.#counts, this.#resumption];
    let number = (counts.get(keyOf({ kind, name })) ?? 0) + 1;
    // The handler may have used such a name itself.
    while (number > 1 && counts.has(keyOf({ kind, name: `${name}#${number}` }))) number += 1;
    const numbered = number === 1 ? name : `${name}#${number}`;
    const path = shorten(this.#prefix + numbered);
    if (path === resumption?.next) this.#resumption = undefined;
    else if (resumption !== undefined && !name.endsWith(`@${resumption.step}`)) {
      const position = this.#firstPositionOf(kind, path) ?? -1;
      if (resumption.from < position && position < resumption.to)
        return this.#nextResumed(kind, name, resumption.step);
    }
    counts.set(keyOf({ kind, name: numbered }), 1).set(keyOf({ kind, name }), number);
    return path;
  }

  /**
   * Called when a step has a result.
   * @param lastTry the ID of its last final error, if any
   * @param section that of its parallel branches, if any
   */
  onResult(step: string, lastTry: string | undefined, section: number | undefined): void {
    const log = this.#log;
    const failure = lastTry && log.findMarker(`handled:${lastTry}`);
    if (!failure) return;
    const [, rerun] =
      [...log.markers("rerun:")].find(([, one]) => one.position > failure.position) ?? [];
    const to = rerun?.position ?? 0;
    this.#retried = { step, from: failure.position, to, section };
    if (section !== undefined || this.#resumption !== undefined) return;
    const start = this.#firstPositionOf(StepKind.RUN, step) ?? 0;
    for (const { kind, name, position } of log.steps.slice(start, to)) {
      const next = name.replace(FIRST_FAILURE, "");
      const isCounterpart = next.startsWith(this.#prefix) && kindOf(next) === kindOf(step);
      if (kind !== StepKind.RUN || next === step || !isCounterpart) continue;
      if (this.#firstPositionOf(kind, next) !== position || next.startsWith(RESERVED_STEP_PREFIX))
        continue;
      this.#resumption = {
        step: step.slice(this.#prefix.length),
        next,
        from: position,
        to,
      };
      return;
    }
  }

  /**
   * A loop that ran without a failed item, and is now longer, may have given that item the number of another.
   * @returns the retried step, if this new step extends such a loop
   */
  shiftedBy(step: string, section: number): string | undefined {
    const retried = this.#retried;
    const [, name, number] = (retried && /^(.*)#(\d+)$/s.exec(step)) ?? [];
    if (retried === undefined || name === undefined || retried.section === section)
      return undefined;
    const previous = number === "2" ? name : `${name}#${Number(number) - 1}`;
    const position = this.#firstPositionOf(StepKind.RUN, previous) ?? -1;
    const isNew = this.#firstPositionOf(StepKind.RUN, step) === undefined;
    return isNew && retried.from < position && position < retried.to ? retried.step : undefined;
  }

  /** The step from which a retry discards all of these. */
  firstOf(steps: readonly string[]): string | undefined {
    const positionOf = (name: string): number =>
      this.#firstPositionOf(StepKind.RUN, name) ?? this.#log.count;
    return steps.toSorted((a, b) => positionOf(a) - positionOf(b))[0];
  }

  /** Only the mesh's numbers receive events, so such a wait takes the first one that no recorded wait has. */
  #nextResumed(kind: StepKind, name: string, step: string): string {
    if (kind !== StepKind.EVENT) return this.next(kind, `${name}@${step}`);
    for (let number = 2; ; number += 1) {
      const wait = { kind, name: `${name}#${number}` };
      const position = this.#firstPositionOf(kind, wait.name) ?? Infinity;
      if (position < (this.#resumption?.to ?? 0) || this.#counts.has(keyOf(wait))) continue;
      this.#counts.set(keyOf(wait), 1);
      return wait.name;
    }
  }

  #firstPositionOf(kind: StepKind, name: string): number | undefined {
    const log = this.#log;
    const failure =
      kind === StepKind.RUN ? log.findMarker(`failed:${tryIdOf(name, 1)}`) : undefined;
    return (failure ?? log.find(kind, name))?.position;
  }
}

export function shorten(name: string): string {
  if (name.length <= STEP_LIMITS.nameLength) return name;
  return `${Array.from(name).slice(0, SHORTENED_LENGTH).join("")}~${shortDigest(name)}`;
}

/** What the steps of different items have in common, such as `send` in `send#2` or in the label `step "send:17"`. */
export function kindOf(name: string): string {
  return /^(?:\w+ ")?(?:.*\/(?=\p{L}))?([\p{L} _-]*)/u.exec(name)?.[1] ?? "";
}
