// Avoids decoding and encoding log entries more than once.
import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import type { CommittedEntry } from "./committed-entry.js";

// Caches the newest committed entries that this leader proposed, because it applies them to Redis moments
// later. Older entries, and those of other leaders, are read from the log.

/** Estimated size of an entry without its commands. */
const ENTRY_OVERHEAD_BYTES = 256;

interface CachedEntry {
  readonly entry: CommittedEntry;
  readonly bytes: number;
}

export class DecodedEntries {
  readonly #maxBytes: number;
  readonly #entries = new OldestFirstMap<number, CachedEntry>();
  #bytes = 0;

  /**
   * @param maxBytes limit on the encoded size; decoded entries take five to ten times as much. The newest entry
   *   is always kept.
   */
  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  get(index: number): CommittedEntry | undefined {
    return this.#entries.get(index)?.entry;
  }

  /** Adds an entry, which must come after the last one. */
  push(entry: CommittedEntry, encodedBytes: number): void {
    const bytes = ENTRY_OVERHEAD_BYTES + encodedBytes;
    this.#entries.set(entry.index, { entry, bytes });
    this.#bytes += bytes;
    while (this.#bytes > this.#maxBytes && this.#entries.size > 1) {
      this.#bytes -= this.#entries.takeOldest()?.bytes ?? 0;
    }
  }

  clear(): void {
    this.#entries.clear();
    this.#bytes = 0;
  }
}

// Locates the submissions in a log entry without decoding it.

/** Tags of `CommandBatch.commands` and `Command.submit`. */
const COMMANDS_TAG = (2 << 3) | WireType.LengthDelimited;
const SUBMIT_TAG = (1 << 3) | WireType.LengthDelimited;

/** The bytes of each submit command, in order. Excludes those wrapped in client operations. */
export function encodedSubmissions(entry: Uint8Array): Uint8Array[] {
  const submissions: Uint8Array[] = [];
  const reader = new BinaryReader(entry);
  while (reader.pos < reader.len) {
    const tag = reader.uint32();
    if (tag !== COMMANDS_TAG) {
      reader.skip(tag & 7);
      continue;
    }
    const length = reader.uint32();
    const end = reader.pos + length;
    if (length > 0 && reader.uint32() === SUBMIT_TAG) {
      const submitLength = reader.uint32();
      submissions.push(entry.subarray(reader.pos, reader.pos + submitLength));
    }
    reader.pos = end;
  }
  return submissions;
}
