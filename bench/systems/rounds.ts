// Measures systems in turn, so that only one is running at a time.
import { print } from "../../src/cli/terminal/output.js";
import type { MeasuredSystem } from "./queue-system.js";

export interface RoundsOptions<System extends MeasuredSystem> {
  readonly rounds: number;
  /** Start functions by system name. */
  readonly systems: ReadonlyMap<string, () => Promise<System>>;
  /** Runs unmeasured after each start, so that code is optimized and connections are open. */
  readonly warmUp: (system: System) => Promise<void>;
  readonly measure: (system: System) => Promise<void>;
  /** Restarts even a single system for each round. */
  readonly alwaysRestarts?: true;
}

/**
 * Measures each system once per round, reversing the order every other round. If there are several, each is
 * restarted for its turn, because an idle system would take CPU time from the measured one.
 */
export async function measureInRounds<System extends MeasuredSystem>({
  rounds,
  systems,
  warmUp,
  measure,
  alwaysRestarts,
}: RoundsOptions<System>): Promise<void> {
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
        if (systems.size === 1 && alwaysRestarts !== true) continue;
        started.delete(name);
        await system.stop();
      }
    }
  } finally {
    for (const system of started.values()) await system.stop();
  }
}
