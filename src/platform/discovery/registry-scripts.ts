// Wraps the registry's atomic Redis scripts with their keys, arguments and typed replies.
import { readFileSync } from "node:fs";
import type { Redis } from "ioredis";
import { z } from "zod";
import type { RegistryKeys } from "./keys.js";
import type { RedisConnection } from "../redis/connection.js";
import type { BasicLogger } from "../telemetry/logger.js";

const readScript = (file: string): string =>
  readFileSync(new URL(`./scripts/${file}`, import.meta.url), "utf8");

export interface RegistryTimings {
  /** TTL of a record without a heartbeat. */
  readonly ttlMs: number;
  readonly heartbeatMs: number;
  readonly refreshMs: number;
  /**
   * How long to keep a record that disappears without a `left` notification. After a Redis outage or wipe, live
   * nodes need one heartbeat to re-register.
   */
  readonly missingGraceMs: number;
}

/** What all parts of a registry share. */
export interface RegistryContext extends RegistryTimings {
  readonly redis: RedisConnection;
  readonly scripts: RegistryScripts;
  readonly keys: RegistryKeys;
  readonly logger: BasicLogger;
}

const leasesSource = readScript("leases.lua");
const heartbeatSource = leasesSource + readScript("heartbeat.lua");
const renewSource = leasesSource + readScript("renew.lua");
const unregisterSource = leasesSource + readScript("unregister.lua");
const readSource = leasesSource + readScript("read.lua");
const formSource = leasesSource + readScript("form.lua");
const startupLockSource = leasesSource + readScript("turn.lua");

const heartbeatReply = z.tuple([
  z.enum(["registered", "mismatch", "replaced"]),
  z.string(),
  z.string(),
]);
const renewReply = z.tuple([z.string().nullable(), z.string().nullable()]);
const readReply = z.array(z.string()).min(1);
const startupLockReply = z.string();
const formReply = z.union([
  z.tuple([z.literal("formed"), z.string(), z.number()]),
  z.tuple([z.literal("waiting"), z.number()]),
  z.tuple([z.literal("settling"), z.number()]),
  z.tuple([z.literal("living"), z.string()]),
]);

export interface HeartbeatArguments {
  readonly id: string;
  readonly record: string;
  readonly ttlMs: number;
  readonly meshId: string | undefined;
  /** Formation record to write if none exists. Requires a meshId. */
  readonly formation: string | undefined;
  /** IDs of meshes whose formation record this one may overwrite. */
  readonly supersedes: readonly string[];
  /** Incarnation of the node's log. See NodeRecord. */
  readonly incarnation: number;
}

export interface HeartbeatReply {
  readonly kind: "registered" | "mismatch" | "replaced";
  /** The existing formation record, or the record of the node that replaced this one. */
  readonly found: string | undefined;
  /** The record that was overwritten, if it was different. */
  readonly before: string | undefined;
}

export interface RegistryContent {
  readonly formation: string | undefined;
  readonly records: ReadonlyMap<string, string>;
}

export interface FormArguments {
  readonly nodeId: string;
  /** Number of nodes required to bootstrap a mesh. */
  readonly expectedNodes: number;
  /** Number of voters, if this node bootstraps the mesh. */
  readonly voters: number;
  /**
   * Delay before bootstrapping in an empty registry. Live nodes re-register within one heartbeat after a wipe,
   * so slightly more than one heartbeat is safe. Use 0 only if no other mesh can be running.
   */
  readonly settleMs: number;
}

/** Described in scripts/form.lua. */
export type FormReply = z.infer<typeof formReply>;

/** Each method makes one round trip and rejects if Redis is unavailable. */
export class RegistryScripts {
  readonly #redis: Redis;
  readonly #keys: RegistryKeys;
  constructor(redis: Redis, keys: RegistryKeys) {
    this.#redis = redis;
    this.#keys = keys;
  }

  async heartbeat(args: HeartbeatArguments): Promise<HeartbeatReply> {
    const { index, formation, stateful, channel } = this.#keys;
    const reply = await this.#run(
      heartbeatSource,
      [this.#keys.node(args.id), index, formation, stateful],
      ...[args.id, args.record, args.ttlMs, channel],
      ...[args.meshId ?? "", args.formation ?? "", JSON.stringify(args.supersedes)],
      args.incarnation,
    );
    const [kind, found, before] = parse(heartbeatReply, reply);
    const emptyToUndefined = (text: string): string | undefined => (text === "" ? undefined : text);
    return { kind, found: emptyToUndefined(found), before: emptyToUndefined(before) };
  }

  /**
   * Extends the TTL of a node's record, whichever process wrote it. Returns the stored node and formation
   * records.
   */
  async renew(
    id: string,
    ttlMs: number,
  ): Promise<{ readonly record: string | null; readonly formation: string | null }> {
    const keys = [this.#keys.node(id), this.#keys.formation];
    const [record, formation] = parse(renewReply, await this.#run(renewSource, keys, ttlMs));
    return { record, formation };
  }

  async unregister(id: string, record: string): Promise<void> {
    const keys = [this.#keys.node(id), this.#keys.index];
    await this.#run(unregisterSource, keys, id, record, this.#keys.channel);
  }

  /**
   * Acquires or extends the startup lock for a node ID, or releases it if `ttlMs` is 0. Returns the resulting
   * holder.
   */
  async updateStartupLock(id: string, starterId: string, ttlMs: number): Promise<string> {
    const key = this.#keys.startLock(id);
    return parse(startupLockReply, await this.#run(startupLockSource, [key], starterId, ttlMs));
  }

  async read(): Promise<RegistryContent> {
    const { index, formation } = this.#keys;
    const reply = parse(readReply, await this.#run(readSource, [index, formation]));
    const records = new Map<string, string>();
    for (let at = 1; at + 1 < reply.length; at += 2)
      records.set(reply[at] ?? "", reply[at + 1] ?? "");
    return { formation: reply[0] === "" ? undefined : reply[0], records };
  }

  async form(args: FormArguments, meshId: string): Promise<FormReply> {
    const { index, formation, stateful, since, channel } = this.#keys;
    const keys = [index, formation, stateful, since];
    const argv = [args.expectedNodes, meshId, args.settleMs, args.nodeId, channel, args.voters];
    return parse(formReply, await this.#run(formSource, keys, ...argv));
  }

  #run(source: string, keys: readonly string[], ...args: (string | number)[]): Promise<unknown> {
    return this.#redis.eval(source, keys.length, ...keys, ...args, this.#keys.prefix);
  }
}

function parse<T>(schema: z.ZodType<T>, reply: unknown): T {
  const parsed = schema.safeParse(reply);
  if (parsed.success) return parsed.data;
  throw new Error(`unexpected reply: ${JSON.stringify(reply)}`);
}
