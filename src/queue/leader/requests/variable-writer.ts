// Commits writes of variables. Redis checks their conditions, so a write is acknowledged once Redis has
// applied its entry and returned the outcome.
import { QueueError } from "../../../contract/errors.js";
import { ITEM_CREDIT_BYTES } from "../../../contract/input/request-limits.js";
import { bytesOf, checkWrite, itemCountOf } from "../../../contract/input/variable-rules.js";
import type { QueueVariableWrite } from "../../../gen/mesh/v1/command.js";
import type { VariableOutcome, VariableWrite } from "../../../gen/mesh/v1/variable.js";
import type { Admission } from "./admission.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { FlowController } from "./flow-controller.js";
import type { Reserve } from "./reserve.js";
import type { RedisProgress } from "../redis-pipeline/redis-progress.js";
import type { VariableQuota } from "./variable-quota.js";
import type { Verdicts } from "../redis-pipeline/verdicts.js";

/** Limits per command. The first write is always accepted, whatever its size. */
const MAX_WRITES = 1_000;
const MAX_ITEMS = 2_000;
const MAX_BYTES = 512 * 1_024;
const RETRY = { retryAfterMs: 200 };

export interface VariableWriterParts {
  readonly flowControl: Pick<FlowController, "enqueue">;
  readonly proposer: Pick<EntryProposer, "command">;
  readonly progress: Pick<RedisProgress, "state">;
  readonly verdicts: Pick<Verdicts, "of">;
  readonly admission: Pick<Admission, "admitWrite">;
  /** Default: no limits. */
  readonly quota?: Pick<VariableQuota, "check">;
  readonly reserve?: Pick<Reserve, "admit">;
}

interface Batch {
  readonly writes: QueueVariableWrite[];
  items: number;
  bytes: number;
  readonly committed: Promise<number>;
  /** The outcomes that Redis reported, by the ID of the write. */
  readonly outcomes: Promise<ReadonlyMap<string, VariableOutcome>>;
}

export class VariableWriter {
  readonly #parts: VariableWriterParts;
  #writeCount = 0;
  /** The batch that has not been proposed yet and still accepts writes. */
  #openBatch: Batch | undefined;
  #lastCommitted: Promise<unknown> = Promise.resolve();

  constructor(parts: VariableWriterParts) {
    this.#parts = parts;
  }

  /**
   * Returns the write's outcome and its log index.
   * @throws QueueError
   */
  async write(queue: string, write: VariableWrite): Promise<[VariableOutcome, number]> {
    const { flowControl, progress, admission } = this.#parts;
    checkWrite(write);
    if (write.changes.some(({ value }) => value !== undefined)) this.#parts.quota?.check(queue);
    if (progress.state.kind !== "in-sync") {
      const message = "variables cannot be written until Redis is available";
      throw new QueueError("redis_unavailable", message, RETRY);
    }
    admission.admitWrite();
    const values = write.changes.flatMap(({ taskId, key, value }) =>
      value === undefined ? [] : { queue, taskId, key, bytes: value.length },
    );
    this.#parts.reserve?.admit({ tasks: 0, values, bytes: () => bytesOf(write) });
    const bytes = ITEM_CREDIT_BYTES + bytesOf(write);
    const release = await flowControl.enqueue({}, [bytes])[0];
    const id = (this.#writeCount += 1).toString(36);
    const { committed, outcomes } = this.#add({ id, queue, write }, itemCountOf(write), bytes);
    const index = await committed.finally(release);
    const outcome = (await outcomes).get(id);
    if (outcome !== undefined) return [outcome, index];
    throw new QueueError("outcome_unknown", "Redis did not confirm the write", RETRY);
  }

  #add(write: QueueVariableWrite, items: number, bytes: number): Batch {
    const openBatch = this.#openBatch;
    const fits =
      openBatch !== undefined &&
      openBatch.writes.length < MAX_WRITES &&
      openBatch.items + items <= MAX_ITEMS &&
      openBatch.bytes + bytes <= MAX_BYTES;
    const batch = fits ? openBatch : this.#startBatch();
    batch.writes.push(write);
    batch.items += items;
    batch.bytes += bytes;
    return batch;
  }

  /** One command is in flight at a time. Writes that arrive meanwhile share the next. */
  #startBatch(): Batch {
    const writes: QueueVariableWrite[] = [];
    const committed = this.#lastCommitted.then(() => {
      if (this.#openBatch?.writes === writes) this.#openBatch = undefined;
      return this.#parts.proposer.command({ $case: "writeVariables", value: { writes } });
    });
    this.#lastCommitted = committed.catch(() => undefined);
    const outcomes = this.#parts.verdicts.of(committed).then(
      ({ outcome }) => new Map(outcome?.variableWrites),
      // The writers receive this error from `committed`.
      () => new Map<string, VariableOutcome>(),
    );
    return (this.#openBatch = { writes, items: 0, bytes: 0, committed, outcomes });
  }
}
