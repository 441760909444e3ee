// Deduplicates client operations (dissertation §6.3). Every node holds the table in memory, so any leader
// recognizes a resend until it expires. Only expired operations are evicted, and those take no effect, so
// eviction is safe.
import type { QueueError } from "../../contract/errors.js";
import type { Command, OperateCommand } from "../../gen/mesh/v1/command.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import type { OperationRecord } from "../../gen/mesh/v1/snapshot.js";
import { unpooledCopy } from "../../wire/payload.js";

/** The leader rejects operations beyond this limit, so that none is evicted before it expires. */
export const MAX_OPERATIONS = 200_000;
/** Memory limit for operations and their responses. */
export const MAX_OPERATION_BYTES = 64 * 1024 * 1024;
/** The maximum time to expiry. It exceeds the lifetime of a client's idempotency key. */
export const MAX_OPERATION_LIFETIME_MS = 15 * 60_000;

const RECORD_OVERHEAD_BYTES = 200;
/** Records that expire in the same interval are evicted together. */
const BUCKET_MS = 10_000;

const NO_BYTES = Buffer.alloc(0);

export type KnownOperation = Readonly<OperationRecord>;

export interface OperationOutcome {
  readonly known: KnownOperation;
}

/** The leader's `Operations`, for the modules below it. */
export interface OperationLog {
  /** Resolves once the command is applied to the tables. A resend gets the original response. */
  run(
    operation: Operation | undefined,
    kind: NonNullable<Command["kind"]>,
  ): Promise<OperationOutcome>;
  /** Like `run`, but records that the call was rejected. @throws the error */
  reject(operation: Operation | undefined, error: QueueError): Promise<OperationOutcome>;
  /** Whether no earlier send of the operation has taken effect. @throws QueueError "invalid_field", "expired" */
  isNew(operation: Operation | undefined): boolean;
}

export class OperationTable {
  readonly #byId = new Map<string, KnownOperation>();
  /** IDs by eviction bucket. An ID whose expiry was extended is also in a later bucket. */
  readonly #byExpiry = new Map<number, string[]>();
  #sizeBytes = 0;
  #evictedThrough = 0;

  get size(): number {
    return this.#byId.size;
  }

  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  get(id: string): KnownOperation | undefined {
    return this.#byId.get(id);
  }

  /** Whether the operation takes effect in an entry whose log time is `atMs`. */
  admits({ id, expiresAtMs }: Operation, atMs: number): boolean {
    const known = this.#byId.get(id);
    return expiresAtMs > atMs && (known === undefined || known.untilMs <= atMs);
  }

  /**
   * Records an operation from the entry at `index`. A duplicate extends the record to the later expiry.
   *
   * @returns whether it takes effect
   */
  begin({ operation, command, note }: OperateCommand, index: number, atMs: number): boolean {
    if (operation === undefined) return false;
    this.#evictExpired(atMs);
    const { id, expiresAtMs, fingerprint } = operation;
    if (this.admits(operation, atMs)) {
      const isRejected = command === undefined;
      this.#put({
        id,
        untilMs: expiresAtMs,
        fingerprint,
        index,
        answer: NO_BYTES,
        note: note.length === 0 ? NO_BYTES : unpooledCopy(note),
        refused: isRejected,
      });
      return true;
    }
    const known = this.#byId.get(id);
    if (known !== undefined && known.untilMs > atMs && known.untilMs < expiresAtMs) {
      this.#put({ ...known, untilMs: expiresAtMs });
    }
    return false;
  }

  /** Stores the response to an operation that took effect. */
  recordResponse(id: string, answer: Uint8Array): void {
    const known = this.#byId.get(id);
    if (known !== undefined) this.#put({ ...known, answer: unpooledCopy(answer) });
  }

  toSnapshot(): readonly KnownOperation[] {
    return [...this.#byId.values()];
  }

  /** Replaces the table with the contents of a snapshot. */
  restore(records: readonly KnownOperation[]): void {
    this.#byId.clear();
    this.#byExpiry.clear();
    this.#sizeBytes = 0;
    this.#evictedThrough = 0;
    for (const record of records) this.#put(record);
  }

  #put(record: KnownOperation): void {
    const previous = this.#byId.get(record.id);
    this.#byId.set(record.id, record);
    this.#sizeBytes += weightBytes(record) - (previous === undefined ? 0 : weightBytes(previous));
    if (previous?.untilMs === record.untilMs) return;
    const bucket = bucketOf(record.untilMs);
    const ids = this.#byExpiry.get(bucket);
    if (ids === undefined) this.#byExpiry.set(bucket, [record.id]);
    else ids.push(record.id);
  }

  #evictExpired(atMs: number): void {
    // Some records in the current bucket have not expired yet.
    const lastExpiredBucket = bucketOf(atMs) - 1;
    if (lastExpiredBucket <= this.#evictedThrough) return;
    this.#evictedThrough = lastExpiredBucket;
    for (const [bucket, ids] of this.#byExpiry) {
      if (bucket > lastExpiredBucket) continue;
      this.#byExpiry.delete(bucket);
      for (const id of ids) {
        const known = this.#byId.get(id);
        if (known === undefined || bucketOf(known.untilMs) > lastExpiredBucket) continue;
        this.#byId.delete(id);
        this.#sizeBytes -= weightBytes(known);
      }
    }
  }
}

function bucketOf(untilMs: number): number {
  return Math.floor(untilMs / BUCKET_MS);
}

function weightBytes({ id, fingerprint, answer, note }: KnownOperation): number {
  return RECORD_OVERHEAD_BYTES + id.length + fingerprint.length + answer.length + note.length;
}
