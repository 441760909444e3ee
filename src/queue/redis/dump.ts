// Reads all tasks and idempotency keys as of one log entry, while later entries are being applied. The
// scripts dump-*.lua and before-images.lua do the work.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { MAX_VALUE_BYTES } from "../../contract/input/value-limits.js";
import { callRedis, DumpLost, RedisDamaged, RedisRefused } from "./errors.js";
import { RedisScript } from "./script.js";
import { RedisScrubber } from "./scrubber.js";
import { MAX_TASKS_PER_ENTRY } from "../state/committed-entry.js";
import { chunksOf, pairsOf, type KeyspaceOptions } from "./keyspace.js";

/** A dump that is not read for this long is considered abandoned. */
const LEASE_MS = 30_000;
/** Reading one piece blocks Redis for about 1 ms. */
const MAX_ITEMS_PER_PIECE = 512;
const MAX_BYTES_PER_PIECE = 1024 * 1024;
/** The pause after each piece, as a multiple of its read time, so that the mesh has priority. */
const PAUSE_FACTOR = 2;
const MAX_PAUSE_MS = 1_000;
/**
 * Maximum size of the before-images that Redis keeps for a dump. Beyond it, the dump is lost. It holds the data
 * and results of 16 of the largest jobs, which may be removed before the dump has read them.
 */
const DEFAULT_MAX_IMAGE_BYTES = 32 * MAX_VALUE_BYTES;

const beginScript = new RedisScript("dump-begin.lua");
const nextScript = new RedisScript("dump-next.lua");
const endScript = new RedisScript("dump-end.lua");

const DUMP_LOST = {
  code: "DUMPLOST",
  toError: (cause: Error) => new DumpLost(`Redis ended the dump: ${cause.message}`, { cause }),
};

/** A task as Redis stores it. */
export interface StoredTask {
  readonly id: string;
  /** The packed run state. See run-state.ts. */
  readonly state: Buffer;
  /** The task's data if it is stored in a separate key, and otherwise empty. */
  readonly data: Buffer;
  /** Its steps and events, if any; see steps.lua. */
  readonly steps?: Buffer | undefined;
}

/** An idempotency key and its value, as Redis stores them. */
export interface StoredKey {
  readonly key: string;
  readonly value: Buffer;
}

/** A key may appear more than once, with the same value. */
export type DumpPiece =
  | { readonly kind: "tasks"; readonly tasks: readonly StoredTask[] }
  | { readonly kind: "keys"; readonly keys: readonly StoredKey[] };

export interface RedisDumpOptions extends KeyspaceOptions {
  /** Fails if Redis has lost data, and has it rebuilt. Leave it unset if Redis is the only copy. */
  readonly rejectsDamage?: boolean;
  readonly maxImageBytes?: number;
  readonly leaseMs?: number;
  /** Tests use a smaller limit. */
  readonly maxItemsPerPiece?: number;
}

export class RedisDump {
  readonly #options: RedisDumpOptions;
  readonly #owner: string;
  #step = 0;

  private constructor(
    options: RedisDumpOptions,
    owner: string,
    /** The dump holds the state after this log entry. */
    readonly index: number,
    readonly term: number,
  ) {
    this.#options = options;
    this.#owner = owner;
  }

  /**
   * Starts a dump. Undefined if another dump or a restore is in progress.
   * @throws RedisUnavailable
   */
  static async begin(options: RedisDumpOptions): Promise<RedisDump | undefined> {
    const owner = randomUUID();
    const { leaseMs = LEASE_MS, maxImageBytes = DEFAULT_MAX_IMAGE_BYTES } = options;
    const args = [owner, leaseMs, MAX_TASKS_PER_ENTRY, maxImageBytes];
    const applied = (await beginScript.call(options, args)).toString("latin1");
    if (applied === "") return undefined;
    const [index, term] = applied.split(" ");
    return new RedisDump(options, owner, Number(index), Number(term));
  }

  /**
   * Removes a dump whose owner is known to have exited. Otherwise it would block other dumps until its lease
   * expires.
   * @throws RedisUnavailable
   */
  static async removeAbandoned({ redis, keys }: RedisDumpOptions): Promise<void> {
    await callRedis(() => redis.unlink(keys.dump));
  }

  /**
   * Yields the dump's content, once. Reading to the end finishes the dump.
   * @throws RedisUnavailable, DumpLost
   */
  async *pieces(): AsyncGenerator<DumpPiece, void, void> {
    for (;;) {
      const startMs = performance.now();
      const [kind, ...values] = await this.#next().catch(async (error: unknown) => {
        if (error instanceof RedisRefused) await this.#rejectDamage();
        throw error;
      });
      if (kind?.toString("latin1") === "end") break;
      const elapsedMs = performance.now() - startMs;
      if (values.length === 0) continue;
      if (kind?.toString("latin1") === "keys") yield* keyPieces(values);
      else yield { kind: "tasks", tasks: chunksOf(values, 4).map(taskOf) };
      await sleep(Math.min(MAX_PAUSE_MS, PAUSE_FACTOR * elapsedMs));
    }
    // A dump cannot see what its indexes have lost. Reading past its end renews the lease, and proves that no
    // rebuild or failover has removed the evidence.
    await this.#rejectDamage(() => this.#next());
    await this.finish();
  }

  #next(): Promise<Buffer[]> {
    const { maxItemsPerPiece = MAX_ITEMS_PER_PIECE, rejectsDamage = false } = this.#options;
    const args = [
      this.#owner,
      this.#step++,
      maxItemsPerPiece,
      MAX_BYTES_PER_PIECE,
      Number(rejectsDamage),
    ];
    return nextScript.call<Buffer[]>(this.#options, args, DUMP_LOST);
  }

  async #rejectDamage(afterStep?: () => unknown): Promise<void> {
    if (this.#options.rejectsDamage !== true) return;
    const [damage] = await new RedisScrubber(this.#options).findDamage(afterStep);
    if (damage !== undefined) throw new RedisDamaged(damage);
  }

  /**
   * Frees the dump's state in Redis.
   * @throws RedisUnavailable
   */
  async finish(): Promise<void> {
    await endScript.call(this.#options, [this.#owner]);
  }
}

function taskOf(row: readonly Buffer[]): StoredTask {
  const [id, state, data, steps] = row as [Buffer, Buffer, Buffer, Buffer];
  return { id: id.toString("utf8"), state, data, steps: steps.length === 0 ? undefined : steps };
}

/**
 * Splits a page of keys into pieces. The script cannot limit the page's size, and large variables could make it
 * too big for a frame.
 */
function* keyPieces(values: readonly Buffer[]): Generator<DumpPiece> {
  let keys: StoredKey[] = [];
  let bytes = 0;
  for (const [key, value] of pairsOf(values)) {
    if (bytes > MAX_BYTES_PER_PIECE) {
      yield { kind: "keys", keys };
      keys = [];
      bytes = 0;
    }
    keys.push({ key: key.toString("utf8"), value });
    bytes += key.length + value.length;
  }
  yield { kind: "keys", keys };
}
