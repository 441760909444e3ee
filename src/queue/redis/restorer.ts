// Loads a snapshot's tasks and idempotency keys into Redis, in batches, using the restore-*.lua scripts. The
// log is then applied from the snapshot's index.
import { randomUUID } from "node:crypto";
import type { Redis } from "ioredis";
import { ownerArgument, type QueueOwner } from "./apply/applied-value.js";
import type { DumpPiece } from "./dump.js";
import { RestoreInterrupted } from "./errors.js";
import type { RedisKeys } from "./keys.js";
import { overlapCalls } from "./overlapped-calls.js";
import { RedisScript, type ScriptArguments } from "./script.js";
import { Keyspace } from "./keyspace.js";

/** A call blocks Redis, for about 10 ms at this size. */
const MAX_ITEMS_PER_CALL = 1_024;

const beginScript = new RedisScript("restore-begin.lua");
const clearScript = new RedisScript("restore-clear.lua");
const tasksScript = new RedisScript("restore-tasks.lua");
const keysScript = new RedisScript("restore-keys.lua");
const endScript = new RedisScript("restore-end.lua");
const skipScript = new RedisScript("restore-skip.lua");

const RESTORE_INTERRUPTED = {
  code: "RESTOREINTERRUPTED",
  toError: (cause: Error) =>
    new RestoreInterrupted(`could not restore Redis: ${cause.message}`, { cause }),
};

export interface RestoreSource {
  /** The index and term of the last entry that the content covers. */
  readonly index: number;
  readonly term: number;
  /** Whether the content includes completed tasks. If not, those in Redis are retained. */
  readonly hasCompletedTasks?: boolean | undefined;
  readonly content: AsyncIterable<DumpPiece> | Iterable<DumpPiece>;
}

export interface RestoreOptions {
  /** The applied index that was found in Redis. See `RedisApplier.appliedIndex`. */
  readonly foundIndex: number;
  /** The leader's term. A leader of an earlier term cannot disturb this restore. */
  readonly leaderTerm: number;
  /** The last index of the log. The tasks that had started by then may have lost live output. */
  readonly logIndex?: number;
  /** Aborts the restore. The next leader detects that it is unfinished. */
  readonly signal: AbortSignal;
}

export class RedisRestorer extends Keyspace {
  readonly #owner: () => QueueOwner | undefined;

  /** @param owner the mesh whose snapshots are loaded, once it is known */
  constructor(
    redis: Redis,
    keys: RedisKeys,
    owner: () => QueueOwner | undefined = () => undefined,
  ) {
    super({ redis, keys });
    this.#owner = owner;
  }

  /**
   * Resolves when Redis reflects the log up to the snapshot. An interrupted restore leaves a marker, so that it
   * is restarted.
   * @throws RestoreInterrupted, RedisUnavailable, RedisRefused, and any error from the content
   * @throws ForeignMeshData if the keys hold another mesh's data
   * @throws UnsupportedLayout if a later release wrote the data
   */
  async restore(source: RestoreSource, options: RestoreOptions): Promise<void> {
    const { foundIndex, leaderTerm, logIndex = 0, signal } = options;
    const token = randomUUID();
    const mesh = ownerArgument(this.#owner());
    const hasCompleted = Number(source.hasCompletedTasks === true);
    const beginArgs = [token, leaderTerm, source.index, foundIndex, mesh, hasCompleted];
    await beginScript.call(this, beginArgs, RESTORE_INTERRUPTED);
    let step = 0;
    const runStep = (script: RedisScript, args: ScriptArguments) => {
      signal.throwIfAborted();
      return script.call<unknown>(this, [token, step++, ...args], RESTORE_INTERRUPTED);
    };
    while ((await runStep(clearScript, [MAX_ITEMS_PER_CALL])) !== 0);
    // Redis must have both scripts, or a step that has to resend its source would be overtaken by the next.
    await runStep(keysScript, []);
    await runStep(tasksScript, []);
    await overlapCalls(async (overlap) => {
      for await (const piece of source.content)
        await overlap(
          runStep(piece.kind === "tasks" ? tasksScript : keysScript, argumentsOf(piece)),
        );
    });
    await runStep(endScript, [source.index, source.term, mesh, logIndex]);
  }

  /**
   * Moves the applied index across the indexes that a recovery skipped.
   * @throws RestoreInterrupted if Redis is not at `from`, RedisUnavailable, RedisRefused
   */
  async skip(from: number, to: number, term: number): Promise<void> {
    await skipScript.call(
      this,
      [from, to, term, ownerArgument(this.#owner())],
      RESTORE_INTERRUPTED,
    );
  }
}

function argumentsOf(piece: DumpPiece): ScriptArguments {
  return piece.kind === "tasks"
    ? piece.tasks.flatMap(({ id, state, data, steps }) => [id, state, data, steps ?? ""])
    : piece.keys.flatMap(({ key, value }) => [key, value]);
}
