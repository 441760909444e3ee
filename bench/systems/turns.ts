// Systems in turn: nothing of one runs while another is measured.
import { print } from "../../src/cli/terminal/output.js";
import type { LoadedSystem } from "./queue-system.js";

export interface Turns<System extends LoadedSystem> {
  readonly rounds: number;
  /** How each is started, by its name. */
  readonly systems: ReadonlyMap<string, () => Promise<System>>;
  /** Done with each system after its start and not measured: code is compiled, connections open. */
  readonly warmUp: (system: System) => Promise<void>;
  readonly measure: (system: System) => Promise<void>;
}

/**
 * Measures each system once a round, every second round in the reverse order. Where there are several,
 * each is started anew for its turn: an idle one would take processor time from the other.
 */
export async function inTurn<System extends LoadedSystem>({
  rounds,
  systems,
  warmUp,
  measure,
}: Turns<System>): Promise<void> {
  const started = new Map<string, System>();
  try {
    for (let round = 0; round < rounds; round += 1) {
      const order = round % 2 === 0 ? [...systems] : [...systems].toReversed();
      for (const [name, start] of order) {
        let system = started.get(name);
        if (system === undefined) {
          print(`round ${round + 1} of ${rounds}: starting ${name}`);
          system = await start();
          started.set(name, system);
          await warmUp(system);
        }
        await measure(system);
        if (systems.size === 1) continue;
        started.delete(name);
        await system.stop();
      }
    }
  } finally {
    for (const system of started.values()) await system.stop();
  }
}
