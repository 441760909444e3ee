// What a target of the fuzzer is: how an input is made of chance, and what may come of it.
import type { Prng } from "../simulation/prng.js";

export interface FuzzTarget {
  readonly name: string;
  /** What is held to its word, for people. */
  readonly about: string;
  open(): Promise<OpenTarget> | OpenTarget;
}

/** An input is JSON, so that one that finds a fault can be kept in `found/` and tried again. */
export interface OpenTarget<Input = unknown> {
  make(prng: Prng): Input;
  /** Throws whatever the product must not throw; resolves where it refused the input or took it well. */
  attempt(input: Input): void | Promise<void>;
  /** How many are tried at a time. Default 1. */
  readonly parallel?: number;
  close?(): Promise<void>;
}

/** Thrown where nothing was thrown, but nonsense was taken for sense. */
export class Nonsense extends Error {
  override readonly name = "Nonsense";
}

type ErrorClass = abstract new (...args: never[]) => Error;

/** Runs `call`, which may throw errors of these classes and no others. */
export function mayReject<T>(call: () => T, ...classes: readonly ErrorClass[]): T | undefined {
  try {
    return call();
  } catch (error) {
    if (classes.some((known) => error instanceof known)) return undefined;
    throw error;
  }
}
