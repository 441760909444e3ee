// Fuzzes one target until a limit is reached. Each input is generated from a seed, so that it can be
// reproduced.
import { Prng } from "../../simulation/raft/prng.js";
import type { FuzzTarget, OpenTarget } from "./target.js";

/** An input that takes longer counts as a finding, because it could stall the product. A busy machine adds seconds. */
const SLOW_MS = 20_000;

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
  const elapsedMs = performance.now() - startedMs;
  return elapsedMs > SLOW_MS ? new Error(`the input took ${Math.round(elapsedMs)} ms`) : undefined;
}

/** @param shouldStop called before each input with the count so far; true stops the run */
export async function fuzz(
  target: FuzzTarget,
  firstSeed: number,
  shouldStop: (inputs: number) => boolean,
  maxFindings = 5,
): Promise<FuzzResult> {
  const openTarget = await target.open();
  const findings: Finding[] = [];
  let inputs = 0;
  const runInputs = async (): Promise<void> => {
    while (!shouldStop(inputs) && findings.length < maxFindings) {
      const seed = firstSeed + inputs;
      inputs += 1;
      const input = openTarget.generate(new Prng(seed));
      const error = await tryInput(openTarget, input);
      if (error !== undefined) findings.push({ seed, input: JSON.stringify(input), error });
    }
  };
  try {
    await Promise.all(Array.from({ length: openTarget.parallel ?? 1 }, runInputs));
  } finally {
    await openTarget.close?.();
  }
  return { inputs, findings };
}
