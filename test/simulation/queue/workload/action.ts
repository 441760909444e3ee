// An action is one step of a trace. It starts calls or arms a fault, and the next action rarely waits for it.
import type { Prng } from "../../raft/prng.js";
import type { World } from "../world.js";

export interface Action {
  readonly weight: number;
  /** Whether the next action usually waits for it. */
  readonly isAwaited?: boolean;
  readonly run: (world: World, random: Prng) => unknown;
}

export type Actions = Readonly<Record<string, Action>>;

export const action = (weight: number, run: Action["run"]): Action => ({ weight, run });

export const oneOf = <const T extends readonly unknown[]>(random: Prng, ...values: T): T[number] =>
  random.pick(values);

/** One of the values with this probability, and otherwise undefined. */
export const maybe = <const T extends readonly unknown[]>(
  random: Prng,
  probability: number,
  ...values: T
): T[number] | undefined => (random.chance(probability) ? random.pick(values) : undefined);

/** Unique JSON text, sometimes large enough for a key of its own. */
export const payload = (random: Prng): string =>
  `"${random.uint32()}${".".repeat(random.chance(0.1) ? 2_000 : 0)}"`;

/** A protobuf message with defaults for the other fields. */
export function message<T>(
  codec: { decode(bytes: Uint8Array): T },
  fields: NoInfer<Partial<T>>,
): T {
  return { ...codec.decode(new Uint8Array()), ...fields };
}
