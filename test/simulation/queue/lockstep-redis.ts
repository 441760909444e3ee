// Connects code that runs in virtual time to a real Redis. Each call is one event, during which time is frozen.
import { randomUUID } from "node:crypto";
import { rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Redis } from "ioredis";
import { RedisKeys } from "../../../src/queue/redis/keys.js";
import { assembleScript } from "../../../src/queue/redis/script.js";
import { RedisServer } from "../../support/redis-server.js";
import { ScriptCache } from "./script-cache.js";
import type { VirtualTime } from "./virtual-time.js";

export const KEYS = new RedisKeys("simulated");

/** A listpack is scanned in a fixed order. The order of a hash table depends on the server's random seed. */
const LISTPACKS = ["zset", "hash"].flatMap((type) =>
  ["entries", "value"].flatMap((limit) => [`--${type}-max-listpack-${limit}`, "100000"]),
);
/** After its first write, a script may exceed maxmemory. */
const COPY_ALL = `redis.call("DEL", "")
redis.call("SELECT", ARGV[1])
redis.call("FLUSHDB")
redis.call("SELECT", ARGV[2])
for _, key in ipairs(redis.call("KEYS", "*")) do redis.call("COPY", key, key, "DB", ARGV[1]) end`;

/** The databases of one server. `faultless` applies each entry once, as it commits. */
export type Databases = Awaited<ReturnType<typeof startDatabases>>;

export async function startDatabases() {
  // Round trips dominate a run, and cost less on a Unix socket.
  const path = join(tmpdir(), `taskmesh-lockstep-${randomUUID().slice(0, 8)}.sock`);
  const server = await RedisServer.start({
    appendOnly: false,
    args: [...LISTPACKS, "--unixsocket", path],
  });
  const [scripts, applyScript] = [new ScriptCache(), assembleScript("apply.lua")];
  const open = (db: number, cache = scripts): Redis => cache.attach(new Redis({ path, db }));
  // The copies of loss-checker.ts must not affect the timing.
  const copies = { intact: open(4, new ScriptCache()), damaged: open(5, new ScriptCache()) };
  const clients = {
    ...copies,
    primary: open(0),
    replica: open(1),
    faultless: open(2),
    rebuilt: open(3),
  };
  await Promise.all(Object.values(clients).map((client) => client.ping()));
  return {
    ...clients,
    scripts,
    reset: async (): Promise<void> => {
      scripts.clear();
      await scripts.load(clients.primary, applyScript);
      await clients.primary.pipeline().flushall().config("SET", "maxmemory", 0).exec();
    },
    stop: async (): Promise<void> => {
      for (const client of Object.values(clients)) client.disconnect();
      await server.stop();
      await rm(path, { force: true });
    },
  };
}

export async function copyDatabase(from: Redis, to: Redis): Promise<void> {
  await from.eval(COPY_ALL, 0, to.options.db ?? 0, from.options.db ?? 0);
}

type Call = readonly [method: string, args: unknown[]];

const invoke = (target: object, [method, args]: Call): unknown =>
  Reflect.apply(Reflect.get(target, method) as () => unknown, target, args);

const intercept = (get: (name: string) => unknown): object =>
  new Proxy({}, { get: (_, name: string) => get(name) });

export interface Observer {
  /** Replaces the reply to INFO. */
  readonly info: () => string;
  /** Runs before a raw command, such as EVALSHA. */
  readonly onCall: (server: Redis, words: string[]) => Promise<void>;
  /** Throws to end the run. */
  readonly onError: (error: unknown) => void;
  /** Runs after Redis has executed a call, and before its reply is sent. */
  readonly onExecuted: () => Promise<void>;
}

/** Delivers calls and replies in order, each after a delay. */
export class LockstepConnection {
  readonly client = intercept(
    (method) =>
      (...args: unknown[]) =>
        method === "pipeline"
          ? this.#pipeline()
          : this.#send((redis) => this.#execute(redis, [method, args])),
  ) as Redis;
  readonly #inFlight = new Set<(error: Error) => void>();
  #downUntilMs = 0;
  #lastSentMs = -1;
  #lastArrivalMs = 0;
  #lastReplyMs = 0;

  constructor(
    readonly time: VirtualTime,
    public server: Redis,
    readonly latencyMs: () => number,
    readonly observer: Observer,
  ) {}

  get isConnected(): boolean {
    return this.time.elapsedMs >= this.#downUntilMs;
  }

  /** Fails the calls in flight, whether or not Redis has executed them, and new calls for `forMs`. */
  disconnect(forMs: number): void {
    this.#downUntilMs = Math.max(this.#downUntilMs, this.time.elapsedMs + forMs);
    for (const reject of this.#inFlight) reject(new Error("the connection was lost"));
    this.#inFlight.clear();
  }

  stallReplies(forMs: number): void {
    this.#lastReplyMs = Math.max(this.#lastReplyMs, this.time.elapsedMs + forMs);
  }

  async #execute(redis: Redis, [method, args]: Call): Promise<unknown> {
    if (method === "info") return this.observer.info();
    if (method === "callBuffer") await this.observer.onCall(redis, args.flat() as string[]);
    return invoke(redis, [method, args]);
  }

  #pipeline(): object {
    const calls: Call[] = [];
    const execute = (redis: Redis): unknown => {
      const real = redis.pipeline();
      for (const call of calls) invoke(real, call);
      return real.exec();
    };
    const pipeline: object = intercept((method) => {
      if (method === "length") return calls.length;
      if (method === "exec") return () => this.#send(execute);
      return (...args: unknown[]) => {
        calls.push([method, args]);
        return pipeline;
      };
    });
    return pipeline;
  }

  #send(execute: (redis: Redis) => unknown): Promise<unknown> {
    const { time } = this;
    if (!this.isConnected) return Promise.reject(new Error("not connected"));
    // Calls that are sent together arrive together.
    if (time.elapsedMs > this.#lastSentMs)
      this.#lastArrivalMs = Math.max(this.#lastArrivalMs, time.elapsedMs + this.latencyMs());
    this.#lastSentMs = time.elapsedMs;
    return new Promise((resolve, reject) => {
      this.#inFlight.add(reject);
      time.after(this.#lastArrivalMs - time.elapsedMs, async () => {
        if (!this.#inFlight.has(reject)) return;
        const reply = Promise.resolve(execute(this.server));
        await reply.catch(this.observer.onError);
        await this.observer.onExecuted();
        this.#lastReplyMs = Math.max(this.#lastReplyMs, time.elapsedMs + this.latencyMs());
        time.after(this.#lastReplyMs - time.elapsedMs, () => {
          if (this.#inFlight.delete(reject)) resolve(reply);
        });
      });
    });
  }
}
