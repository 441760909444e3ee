// The memory figures of the simulated Redis. They follow from the model, because the allocator's differ between runs.
import type { Redis } from "ioredis";
import type { Tasks } from "./model/tasks.js";

const RECORD_BYTES = { task: 600, variable: 150 };

export class SimulatedMemory {
  /** 0 means no limit, as in Redis. */
  maxBytes = 0;
  /** What the server and other applications use. */
  otherBytes = 1;
  /** Only reported. The fault `loseKey` does what an eviction would. */
  policy = "noeviction";

  constructor(
    readonly server: Redis,
    readonly tasks: Tasks,
  ) {}

  get queueBytes(): number {
    let bytes = 0;
    for (const { data, result } of this.tasks.byId.values())
      bytes += RECORD_BYTES.task + data.length + result.length;
    for (const { text } of this.tasks.variables.values())
      bytes += RECORD_BYTES.variable + text.length;
    return bytes;
  }

  /** The reply to INFO. */
  readonly info = (): string =>
    `used_memory:${this.otherBytes + this.queueBytes}\r\nmaxmemory:${this.maxBytes}\r\nmaxmemory_policy:${this.policy}\r\n`;

  /** Call it with time frozen. While there is a limit, the real server rejects every write that a full Redis would. */
  async setLimit(maxBytes: number, otherBytes: number): Promise<void> {
    [this.maxBytes, this.otherBytes] = [maxBytes, Math.max(1, Math.round(otherBytes))];
    await this.server.config("SET", "maxmemory", maxBytes === 0 ? 0 : 1);
  }
}
