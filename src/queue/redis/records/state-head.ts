// Reads individual fields of a stored run state in place, for searches. Most scanned tasks do not match, and a
// full decode takes ten times as long. run-state.ts describes the layout.
import { BinaryReader } from "@bufbuild/protobuf/wire";
import { TaskDefinition, type TaskStatus } from "../../../gen/mesh/v1/task.js";
import { parseLaneName } from "../keys.js";
import { decodeOptions, FINISHED_AT, STRINGS_AT, type TaskOptions } from "./run-state.js";
import { storedStatus } from "./stored-enums.js";

/** Field numbers of TaskDefinition. */
const TYPE_FIELD = 2;
const DATA_FIELD = 3;
const CREATED_AT_FIELD = 11;
const AFTER_FIELD = 32;
const PARENT_FIELD = 41;
const CONCURRENCY_KEY_FIELD = 45;

export class StateHead {
  readonly #bytes: Buffer;
  readonly #laneAt: number;
  readonly #workerAt: number;
  readonly #definitionAt: number;
  readonly #errorAt: number;

  /** @param bytes a state as the scripts wrote it */
  constructor(bytes: Buffer) {
    this.#bytes = bytes;
    this.#laneAt = STRINGS_AT + 2 + bytes.readUInt16BE(STRINGS_AT);
    this.#workerAt = this.#laneAt + 4 + bytes.readUInt32BE(this.#laneAt);
    this.#definitionAt = this.#workerAt + 2 + bytes.readUInt16BE(this.#workerAt);
    this.#errorAt = this.#definitionAt + 4 + bytes.readUInt32BE(this.#definitionAt);
  }

  get status(): TaskStatus {
    return storedStatus(this.#bytes.readUInt8(0));
  }

  /** Milliseconds since the epoch; 0 for never. */
  get finishedAtMs(): number {
    return this.#bytes.readDoubleBE(FINISHED_AT);
  }

  get sequence(): number {
    return Number(this.#bytes.toString("latin1", STRINGS_AT + 2, this.#laneAt));
  }

  get queue(): string {
    return parseLaneName(this.#bytes.toString("utf8", this.#laneAt + 4, this.#workerAt)).queue;
  }

  get workerId(): string {
    return this.#bytes.toString("utf8", this.#workerAt + 2, this.#definitionAt);
  }

  get type(): string {
    return this.#definitionFrom(TYPE_FIELD)?.string() ?? "";
  }

  get parent(): string | undefined {
    return this.#definitionFrom(PARENT_FIELD)?.string();
  }

  get hasDependencies(): boolean {
    return this.#definitionFrom(AFTER_FIELD) !== undefined;
  }

  get concurrencyKey(): string | undefined {
    return this.#definitionFrom(CONCURRENCY_KEY_FIELD)?.string();
  }

  /** Milliseconds since the epoch. */
  get createdAtMs(): number {
    return Number(this.#definitionFrom(CREATED_AT_FIELD)?.int64() ?? 0);
  }

  /** False if the data is stored in a separate key. Inline data is JSON, so it is never empty. */
  get hasData(): boolean {
    return this.#definitionFrom(DATA_FIELD) !== undefined;
  }

  /** Its data is empty when that is in a key of its own. */
  get definition(): TaskDefinition {
    return TaskDefinition.decode(this.#definitionBytes());
  }

  /** TaskError in protobuf; empty for none. */
  get error(): Buffer {
    const start = this.#errorAt + 2;
    return this.#bytes.subarray(start, start + this.#bytes.readUInt16BE(this.#errorAt));
  }

  get options(): TaskOptions {
    const bytes = this.#bytes;
    const resultAt = this.#errorAt + 2 + bytes.readUInt16BE(this.#errorAt);
    const historyAt = resultAt + 4 + bytes.readUInt32BE(resultAt);
    const changedIndexAt = historyAt + 4 + bytes.readUInt32BE(historyAt);
    const start = changedIndexAt + 8 + 4;
    return decodeOptions(bytes.subarray(start, start + bytes.readUInt32BE(start - 4)));
  }

  #definitionBytes(): Buffer {
    return this.#bytes.subarray(this.#definitionAt + 4, this.#errorAt);
  }

  /** A reader positioned at a field's value. Undefined if the definition lacks the field. */
  #definitionFrom(field: number): BinaryReader | undefined {
    const reader = new BinaryReader(this.#definitionBytes());
    while (reader.pos < reader.len) {
      const [found, wireType] = reader.tag();
      if (found === field) return reader;
      // Fields are written in the order of their numbers.
      if (found > field) return undefined;
      reader.skip(wireType);
    }
    return undefined;
  }
}
