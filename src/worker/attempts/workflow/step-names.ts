// Numbers the repeated names of one sequence in call order.
import { STEP_LIMITS } from "../../../contract/input/request-limits.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { shortDigest } from "../mesh-requests.js";
import { keyOf, type StepLog } from "../steps/step-log.js";
import { RetriedIterations } from "./retried-iterations.js";
import { firstPositionOf, type Gap } from "./retry-gaps.js";

/** What remains of a numbered or nested name that is too long, before its digest. */
const SHORTENED_LENGTH = 200;

export class StepNames {
  readonly retried: RetriedIterations;
  readonly #log: StepLog;
  readonly #prefix: string;
  /** How often each name was used. */
  readonly #counts = new Map<string, number>();

  constructor(log: StepLog, outerStep: string | undefined) {
    this.#log = log;
    this.#prefix = outerStep === undefined ? "" : `${outerStep}/`;
    this.retried = new RetriedIterations(log, this.#prefix);
  }

  /** The name under which this call is stored. */
  next(kind: StepKind, name: string): string {
    while (this.retried.isObsolete(kind, this.#pathOf(name, this.#nextNumber(kind, name))))
      this.#take(kind, name);
    const number = this.#nextNumber(kind, name);
    const gap = this.retried.resume(kind, this.#pathOf(name, number));
    const path = gap === undefined ? this.#take(kind, name) : this.#takeResumed(kind, name, gap);
    if (kind === StepKind.RUN) this.retried.onStep(path, this.#pathOf(name, number - 1));
    return path;
  }

  /** The step from which a retry discards all of these. */
  firstOf(steps: readonly string[]): string | undefined {
    const positionOf = (name: string): number =>
      firstPositionOf(this.#log, StepKind.RUN, name) ?? this.#log.count;
    return steps.toSorted((a, b) => positionOf(a) - positionOf(b))[0];
  }

  #nextNumber(kind: StepKind, name: string): number {
    let number = (this.#counts.get(keyOf({ kind, name })) ?? 0) + 1;
    // The handler may have used such a name itself.
    while (number > 1 && this.#counts.has(keyOf({ kind, name: numbered(name, number) })))
      number += 1;
    return number;
  }

  #take(kind: StepKind, name: string): string {
    const number = this.#nextNumber(kind, name);
    this.#counts
      .set(keyOf({ kind, name: numbered(name, number) }), 1)
      .set(keyOf({ kind, name }), number);
    return this.#pathOf(name, number);
  }

  /** Only the mesh's numbers receive events, so such a wait takes the first one that no recorded wait has. */
  #takeResumed(kind: StepKind, name: string, { step, to }: Gap): string {
    if (kind !== StepKind.EVENT) return this.#take(kind, `${name}@${step}`);
    for (let number = 2; ; number += 1) {
      const wait = { kind, name: numbered(name, number) };
      const position = firstPositionOf(this.#log, kind, wait.name) ?? Infinity;
      if (position < to || this.#counts.has(keyOf(wait))) continue;
      this.#counts.set(keyOf(wait), 1);
      return wait.name;
    }
  }

  #pathOf(name: string, number: number): string {
    return shorten(this.#prefix + numbered(name, number));
  }
}

function numbered(name: string, number: number): string {
  return number === 1 ? name : `${name}#${number}`;
}

export function shorten(name: string): string {
  if (name.length <= STEP_LIMITS.nameLength) return name;
  return `${Array.from(name).slice(0, SHORTENED_LENGTH).join("")}~${shortDigest(name)}`;
}
