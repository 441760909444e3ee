// Reads individual fields of a stored run state in place, for searches. Most scanned tasks do not match, and a
// full decode takes ten times as long.
import { BinaryReader } from "@bufbuild/protobuf/wire";
import { type AttemptRecord, TaskDefinition, type TaskStatus } from "../../../gen/mesh/v1/task.js";
import { parseLaneName } from "../keys.js";
import { expanded, expandedText, isAbbreviated } from "./abbreviation.js";
import { readPackedSequence } from "./message-pack.js";
import { decodeOptions, historyOf, listingOf, type TaskOptions } from "./run-state.js";
import { FIELD, StateReader, storedStatus } from "./state-layout.js";

/** Field numbers of TaskDefinition. */
const TYPE_FIELD = 2;
const DATA_FIELD = 3;
const QUEUE_FIELD = 4;
const CREATED_AT_FIELD = 11;
const AFTER_FIELD = 32;
const PARENT_FIELD = 41;
const CONCURRENCY_KEY_FIELD = 45;
const USES_FIELD = 50;
const SOURCE_KEYS_FIELD = 55;

export class StateView extends StateReader {
  get status(): TaskStatus {
    return storedStatus(this.number(FIELD.STATUS));
  }

  /** Milliseconds since the epoch, or 0 if the task has no finish time. */
  get finishedAtMs(): number {
    return this.number(FIELD.FINISHED_AT);
  }

  get sequence(): number {
    return Number(this.text(FIELD.SEQUENCE));
  }

  get queue(): string {
    return parseLaneName(this.text(FIELD.LANE)).queue;
  }

  get workerId(): string {
    return this.text(FIELD.WORKER);
  }

  get type(): string {
    return this.#seekDefinitionField(TYPE_FIELD)?.string() ?? "";
  }

  get parent(): string | undefined {
    return this.#seekDefinitionField(PARENT_FIELD)?.string();
  }

  get hasDependencies(): boolean {
    return this.#seekDefinitionField(AFTER_FIELD) !== undefined;
  }

  get concurrencyKey(): string | undefined {
    return this.#seekDefinitionField(CONCURRENCY_KEY_FIELD)?.string();
  }

  usesLimit(name: string): boolean {
    if (this.#seekDefinitionField(USES_FIELD) === undefined) return false;
    return this.definition.uses?.items.some((one) => one.name === name) === true;
  }

  get sourceKeys(): string | undefined {
    return this.#seekDefinitionField(SOURCE_KEYS_FIELD)?.string();
  }

  /** Milliseconds since the epoch. */
  get createdAtMs(): number {
    return Number(this.#seekDefinitionField(CREATED_AT_FIELD)?.int64() ?? 0);
  }

  /** False if the data is stored in a separate key. Inline data is JSON, so it is never empty. */
  get hasData(): boolean {
    return this.#seekDefinitionField(DATA_FIELD) !== undefined;
  }

  /** The definition's data is empty if it is stored in a separate key. */
  get definition(): TaskDefinition {
    const stored = TaskDefinition.decode(this.bytes(FIELD.DEFINITION));
    return isAbbreviated(stored) ? expanded(stored, this.queue, this.externalId ?? "") : stored;
  }

  /** Contains the data and keys of an abbreviated definition in full, without the cost of decoding it. */
  get expandedBytes(): Buffer | undefined {
    if (this.#seekDefinitionField(QUEUE_FIELD) !== undefined) return undefined;
    return Buffer.from(expandedText(this.text(FIELD.DEFINITION), this.externalId ?? ""));
  }

  /** The protobuf-encoded TaskError, or empty if there is none. */
  get error(): Buffer {
    return this.bytes(FIELD.ERROR);
  }

  get history(): readonly AttemptRecord[] {
    return historyOf(this.bytes(FIELD.HISTORY));
  }

  get externalId(): string | undefined {
    const trailer = this.trailer();
    const [, listing] = trailer === undefined ? [] : readPackedSequence(trailer);
    return listing === undefined ? undefined : listingOf(listing).externalId;
  }

  get options(): TaskOptions {
    return decodeOptions(this.bytes(FIELD.OPTIONS));
  }

  /** A reader positioned at a field's value. Undefined if the definition lacks the field. */
  #seekDefinitionField(field: number): BinaryReader | undefined {
    const reader = new BinaryReader(this.bytes(FIELD.DEFINITION));
    while (reader.pos < reader.len) {
      const [fieldNumber, wireType] = reader.tag();
      if (fieldNumber === field) return reader;
      // Fields are written in the order of their numbers.
      if (fieldNumber > field) return undefined;
      reader.skip(wireType);
    }
    return undefined;
  }
}
