// Injects faults into the single Redis that `up` starts and restarts.
import { rmSync } from "node:fs";
import path from "node:path";
import type { Prng } from "../../simulation/raft/prng.js";
import type { MeshProcess } from "../../support/mesh-process.js";
import {
  flush,
  FREEZE_MS,
  isGroupFault,
  sleepWithin,
  type RedisFault,
  type TorturedRedis,
} from "./redis-faults.js";

export class SingleRedis implements TorturedRedis {
  readonly #mesh: MeshProcess;
  readonly #random: Prng;
  constructor(mesh: MeshProcess, random: Prng) {
    this.#mesh = mesh;
    this.#random = random;
  }

  async injectFault(fault: RedisFault): Promise<void> {
    if (isGroupFault(fault)) throw new Error(`${fault} needs a Redis group`);
    const { pid, url } = this.#mesh.redis();
    switch (fault) {
      case "kill-redis":
        process.kill(pid, "SIGKILL");
        return;
      case "freeze-redis":
        process.kill(pid, "SIGSTOP");
        await sleepWithin(this.#random, FREEZE_MS);
        process.kill(pid, "SIGCONT");
        return;
      case "flush-redis":
        return flush(url);
      case "wipe-redis":
        // The running process keeps its open files until it is killed.
        for (const name of ["appendonlydir", "dump.rdb"]) {
          const file = path.join(this.#mesh.dataDir, "redis", name);
          rmSync(file, { recursive: true, force: true, maxRetries: 5 });
        }
        process.kill(pid, "SIGKILL");
        return;
    }
  }

  mayLoseData(fault: RedisFault): boolean {
    return fault !== "freeze-redis";
  }

  /** `up` restarts Redis automatically. */
  waitUntilHealthy(): Promise<void> {
    return Promise.resolve();
  }

  failovers(): Promise<undefined> {
    return Promise.resolve(undefined);
  }
}
