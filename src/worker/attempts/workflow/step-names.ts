// Numbers the repeated names of one sequence in call order.
import { STEP_LIMITS } from "../../../contract/input/request-limits.js";
import type { StepKind } from "../../../gen/mesh/v1/steps.js";
import { shortDigest } from "../mesh-requests.js";
import { keyOf } from "../steps/step-log.js";

/** What remains of a numbered or nested name that is too long, before its digest. */
const SHORTENED_LENGTH = 200;

export class StepNames {
  readonly prefix: string;
  /** How often each name was used. */
  readonly #counts = new Map<string, number>();

  constructor(outerStep: string | undefined) {
    this.prefix = outerStep === undefined ? "" : `${outerStep}/`;
  }

  /** The name that the next call would get, or with an offset of -1, that of the previous one. */
  peek(kind: StepKind, name: string, offset = 0): string {
    return this.#pathOf(name, this.#nextNumber(kind, name) + offset);
  }

  /** The name under which this call is stored. */
  take(kind: StepKind, name: string): string {
    const number = this.#nextNumber(kind, name);
    if (number > 1) this.#counts.set(keyOf({ kind, name: numbered(name, number) }), 1);
    this.#counts.set(keyOf({ kind, name }), number);
    return this.#pathOf(name, number);
  }

  #nextNumber(kind: StepKind, name: string): number {
    let number = (this.#counts.get(keyOf({ kind, name })) ?? 0) + 1;
    // The handler may have used such a name itself.
    while (number > 1 && this.#counts.has(keyOf({ kind, name: numbered(name, number) })))
      number += 1;
    return number;
  }

  #pathOf(name: string, number: number): string {
    return shorten(this.prefix + numbered(name, number));
  }
}

function numbered(name: string, number: number): string {
  return number === 1 ? name : `${name}#${number}`;
}

export function shorten(name: string): string {
  if (name.length <= STEP_LIMITS.nameLength) return name;
  return `${Array.from(name).slice(0, SHORTENED_LENGTH).join("")}~${shortDigest(name)}`;
}
