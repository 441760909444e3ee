// Avoids decoding and encoding log entries more than once.
import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";
import type { CommittedEntry } from "./committed-entry.js";

// The newest committed entries that this node proposed as the leader, as it made them: it applies them to
// Redis moments later. Whatever is older, or another's, is read from the log.

/** What an entry weighs besides its commands. */
const ENTRY_OVERHEAD_BYTES = 256;

interface Decoded {
  readonly entry: CommittedEntry;
  readonly bytes: number;
}

export class DecodedEntries {
  readonly #maxBytes: number;
  readonly #entries = new OldestFirstMap<number, Decoded>();
  #bytes = 0;

  /**
   * @param maxBytes bound of what is held, counted as encoded: decoded it takes five to ten times as
   *   much. The newest entry is held whatever it weighs.
   */
  constructor(maxBytes: number) {
    this.#maxBytes = maxBytes;
  }

  get(index: number): CommittedEntry | undefined {
    return this.#entries.get(index)?.entry;
  }

  /** Takes in an entry that comes after the last one. */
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

// The entries that this node has proposed as the leader, as it made them: it need not decode its own
// bytes once they are committed. The bytes are the truth: an entry of another term is not the one
// that was proposed, and is decoded like any other.

export interface ProposedEntry {
  readonly index: number;
  readonly term: number;
  /** Exactly what the bytes of the entry decode to. */
  readonly batch: CommandBatch;
}

export class ProposedEntries {
  /** Bounded by what Raft lets be uncommitted: each goes when an entry with its index is applied. */
  readonly #byIndex = new Map<number, ProposedEntry>();

  add(entry: ProposedEntry): void {
    this.#byIndex.set(entry.index, entry);
  }

  /** The entry that was proposed, where it is the one that was committed; it is let go of. */
  take({ index, term }: Pick<CommittedEntry, "index" | "term">): CommittedEntry | undefined {
    const proposed = this.#byIndex.get(index);
    if (proposed === undefined) return undefined;
    this.#byIndex.delete(index);
    return proposed.term === term ? proposed : undefined;
  }

  clear(): void {
    this.#byIndex.clear();
  }
}

// Where an entry of the log has its submissions: found without decoding anything.

/** Of the fields `commands` of CommandBatch and `submit` of Command. */
const COMMANDS_TAG = (2 << 3) | WireType.LengthDelimited;
const SUBMIT_TAG = (1 << 3) | WireType.LengthDelimited;

/** The bytes of each command that submits tasks, in order; not of those in the operations of clients. */
export function encodedSubmissions(entry: Uint8Array): Uint8Array[] {
  const found: Uint8Array[] = [];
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
      found.push(entry.subarray(reader.pos, reader.pos + submitLength));
    }
    reader.pos = end;
  }
  return found;
}
