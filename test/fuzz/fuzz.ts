// Fuzzes one target until a limit is reached. Each input is generated from a seed, so that it can be
// reproduced.
import { Prng } from "../simulation/prng.js";
import type { FuzzTarget, OpenTarget } from "./target.js";

/** An input that takes longer counts as a finding, because it could stall the product. */
const SLOW_MS = 5_000;

export interface Finding {
  readonly seed: number;
  readonly input: string;
  readonly error: unknown;
}

export interface FuzzResult {
  readonly inputs: number;
  readonly findings: readonly Finding[];
}

/** Returns an input's failure instead of throwing it, so that the run continues. */
export async function tryInput(target: OpenTarget, input: unknown): Promise<Error | undefined> {
  const startedMs = performance.now();
  try {
    await target.attempt(input);
  } catch (error) {
    return error instanceof Error ? error : new Error(String(error));
  }
  const ms = performance.now() - startedMs;
  return ms > SLOW_MS ? new Error(`the input took ${Math.round(ms)} ms`) : undefined;
}

/** @param enough called before each input with the count so far; true stops the run */
export async function fuzz(
  target: FuzzTarget,
  firstSeed: number,
  enough: (inputs: number) => boolean,
  maxFindings = 5,
): Promise<FuzzResult> {
  const open = await target.open();
  const findings: Finding[] = [];
  let inputs = 0;
  const tryOn = async (): Promise<void> => {
    while (!enough(inputs) && findings.length < maxFindings) {
      const seed = firstSeed + inputs;
      inputs += 1;
      const input = open.make(new Prng(seed));
      const error = await tryInput(open, input);
      if (error !== undefined) findings.push({ seed, input: JSON.stringify(input), error });
    }
  };
  try {
    await Promise.all(Array.from({ length: open.parallel ?? 1 }, tryOn));
  } finally {
    await open.close?.();
  }
  return { inputs, findings };
}
