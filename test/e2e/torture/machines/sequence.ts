// Derives the steps of a machine torture from a seed. A step depends only on the seed and its position.
import { Prng } from "../../../simulation/raft/prng.js";
import { FAULT_NAMES, FAULTS, type Selection } from "../../deploy/servers/fault-catalogue.js";

export interface Step extends Required<Selection> {
  /** The machine to remove after the heal, and how. */
  readonly removal: { readonly host: string; readonly fault: "killed" | "unplugged" };
  /** For the choices that depend on the state of the mesh. */
  readonly random: Prng;
}

/**
 * Repeats the selection in its order, or else the whole catalogue in random orders. The machines take turns to be
 * removed.
 */
export function* stepsOf(
  seed: number,
  hosts: readonly string[],
  selection?: readonly Selection[],
): Generator<Step, never> {
  const random = new Prng(seed);
  const turns: string[] = [];
  for (;;) {
    const round = selection ?? random.shuffled(FAULT_NAMES).map((fault): Selection => ({ fault }));
    for (const { fault, target = random.pick(FAULTS[fault].targets) ?? "" } of round) {
      if (turns.length === 0) turns.push(...random.shuffled(hosts));
      const host = turns.pop() ?? "";
      const removal = { host, fault: random.chance(0.5) ? "killed" : "unplugged" } as const;
      yield { fault, target, removal, random: random.fork("step") };
    }
  }
}
