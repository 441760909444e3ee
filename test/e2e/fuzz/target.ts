// Defines a fuzz target, which generates random inputs and checks their outcomes.
import type { Prng } from "../../simulation/raft/prng.js";

export interface FuzzTarget {
  readonly name: string;
  /** A human-readable description of what is fuzzed. */
  readonly about: string;
  open(): Promise<OpenTarget> | OpenTarget;
}

/** Inputs are JSON, so that a failing one can be saved in `found/` and replayed. */
export interface OpenTarget<Input = unknown> {
  generate(prng: Prng): Input;
  /** Throws on any unexpected error. Resolves if the product rejected the input or handled it correctly. */
  attempt(input: Input): void | Promise<void>;
  /** The number of concurrent attempts. Default: 1. */
  readonly parallel?: number;
  close?(): Promise<void>;
}

/** Thrown if the product raised no error but mishandled the input. */
export class MishandledInput extends Error {
  override readonly name = "MishandledInput";
}

type ErrorClass = abstract new (...args: never[]) => Error;

/** Runs `call`, swallowing errors of these classes and rethrowing all others. */
export function mayReject<T>(call: () => T, ...classes: readonly ErrorClass[]): T | undefined {
  try {
    return call();
  } catch (error) {
    if (classes.some((known) => error instanceof known)) return undefined;
    throw error;
  }
}
