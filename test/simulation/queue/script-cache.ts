// Simulates a script cache that is empty at the start of each run. A cached script saves a round trip, which would make
// a run's timing depend on the runs before it. Flushing the real cache would compile every script again.
import { createHash } from "node:crypto";
import { type Redis, ReplyError } from "ioredis";

const digests = new Map<string, string>();

function digestOf(source: string): string {
  const digest = digests.get(source) ?? createHash("sha1").update(source).digest("hex");
  digests.set(source, digest);
  return digest;
}

export class ScriptCache {
  readonly #compiled = new Set<string>();
  readonly #cached = new Map<string, string>();

  clear(): void {
    this.#cached.clear();
  }

  /** The script that a command would run, if any. */
  sourceOf(command: unknown, script: string): string | undefined {
    return command === "EVAL" ? script : this.#cached.get(script);
  }

  /** Marks a script as cached, as if a client had sent it. */
  async load(redis: Redis, source: string): Promise<void> {
    if (!this.#compiled.has(digestOf(source))) await redis.script("LOAD", source);
    this.#compiled.add(digestOf(source));
    this.#cached.set(digestOf(source), source);
  }

  /** Takes over the client's `callBuffer`, through which the queue runs its scripts. */
  attach(redis: Redis): Redis {
    const send = redis.callBuffer.bind(redis);
    const callBuffer = async (
      command: string,
      ...list: (string | string[])[]
    ): Promise<unknown> => {
      const [script = "", ...args] = list.flat();
      if (command === "EVALSHA" && !this.#cached.has(script))
        throw new (ReplyError as ErrorConstructor)("NOSCRIPT No matching script");
      if (command !== "EVAL") return send(command, list.flat());
      await this.load(redis, script);
      return send("EVALSHA", [digestOf(script), ...args]);
    };
    return Object.assign(redis, { callBuffer });
  }
}
