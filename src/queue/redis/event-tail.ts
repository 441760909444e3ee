// Tails the event stream on a dedicated connection while there are readers. All readers share one blocking
// read.
import { EMPTY_KEYRING, type Keyring } from "../../security/encryption/keyring.js";
import type { RedisConnection } from "../../platform/redis/connection.js";
import {
  continuesFrom,
  isBefore,
  type EventPosition,
  type EventRecord,
} from "./records/event-record.js";
import { toRecord } from "./event-reader.js";
import type { RedisKeys } from "./keys.js";

/** Maximum time that one read blocks. Well within the command timeout. */
const MAX_BLOCK_MS = 1_000;
/** Maximum records per read. */
const RECORDS_PER_READ = 256;
/** Maximum buffered changes. A reader that is further behind reads from Redis. */
const MAX_BUFFERED_CHANGES = 16_384;
/** A notice or result counts as one additional change per this many characters. */
const NOTICE_LENGTH_PER_CHANGE = 256;
/** Delay before retrying a failed read. */
const RETRY_AFTER_MS = 200;
/** How long the connection stays open after the last reader has left. */
const LINGER_MS = 1_000;

export interface EventTailOptions {
  /** Opens a connection for blocking reads; the tail closes it. */
  readonly connect: () => RedisConnection;
  readonly commandTimeoutMs: number;
  readonly keys: RedisKeys;
  /** Default: encrypted values are not decrypted. */
  readonly keyring?: Keyring | undefined;
}

/** Buffers the newest records of the stream while there are readers. */
export class EventTail {
  readonly #options: EventTailOptions;
  readonly #listeners = new Set<() => void>();
  #buffer: EventRecord[] = [];
  #bufferedChanges = 0;
  /** The tail delivers everything from this position onward. Undefined until Redis has responded. */
  #nextPosition: EventPosition | undefined;
  #readerCount = 0;
  #connection: RedisConnection | undefined;
  #lingerTimer: NodeJS.Timeout | undefined;

  constructor(options: EventTailOptions) {
    this.#options = options;
  }

  /** Registers a reader and returns a function that unregisters it. The tail runs while any are registered. */
  open(): () => void {
    this.#readerCount += 1;
    clearTimeout(this.#lingerTimer);
    if (this.#connection === undefined) {
      this.#connection = this.#options.connect();
      void this.#follow(this.#connection);
    }
    let isOpen = true;
    return () => {
      if (!isOpen) return;
      isOpen = false;
      this.#readerCount -= 1;
      if (this.#readerCount === 0)
        this.#lingerTimer = setTimeout(() => this.close(), LINGER_MS).unref();
    };
  }

  /** The buffered records from `from` onward. Undefined if the buffer does not reach back that far. */
  recordsFrom(from: EventPosition): readonly EventRecord[] | undefined {
    if (this.#nextPosition === undefined) return undefined;
    const [first] = this.#buffer;
    if (first === undefined) return isBefore(from, this.#nextPosition) ? undefined : [];
    if (!continuesFrom(first, from)) return undefined;
    return this.#buffer.slice(firstAfter(this.#buffer, from));
  }

  /** Resolves at the next record, after `timeoutMs`, or when `signal` is aborted. */
  waitForRecord(timeoutMs: number, signal: AbortSignal): Promise<void> {
    if (signal.aborted) return Promise.resolve();
    return new Promise((resolve) => {
      const done = (): void => {
        clearTimeout(timer);
        this.#listeners.delete(done);
        signal.removeEventListener("abort", done);
        resolve();
      };
      const timer = setTimeout(done, timeoutMs);
      this.#listeners.add(done);
      signal.addEventListener("abort", done, { once: true });
    });
  }

  /** Stops reading immediately. */
  close(): void {
    clearTimeout(this.#lingerTimer);
    this.#connection?.close();
    this.#connection = undefined;
    this.#buffer = [];
    this.#bufferedChanges = 0;
    this.#nextPosition = undefined;
  }

  async #follow(connection: RedisConnection): Promise<void> {
    const blockMs = Math.min(MAX_BLOCK_MS, Math.ceil(this.#options.commandTimeoutMs / 2));
    /** ID of the last record that was read. */
    let lastId: string | undefined;
    while (this.#connection === connection) {
      try {
        lastId ??= await this.#seekToEnd(connection);
        lastId = await this.#readNext(connection, lastId, blockMs);
      } catch {
        // Redis is unavailable or starting. The next read resumes at the last ID.
        await waitForReconnect(connection, RETRY_AFTER_MS);
      }
    }
  }

  /** Starts the tail after the stream's current last record. */
  async #seekToEnd(connection: RedisConnection): Promise<string> {
    const { keys, keyring = EMPTY_KEYRING } = this.#options;
    const [row] = await connection.client.xrevrangeBuffer(keys.events, "+", "-", "COUNT", 1);
    if (this.#connection !== connection) return "0-0";
    const last = row === undefined ? undefined : toRecord(row, keyring);
    this.#nextPosition = last?.next ?? { index: 1, position: 0 };
    this.#notifyListeners();
    return last === undefined ? "0-0" : `${last.index}-${last.position}`;
  }

  async #readNext(connection: RedisConnection, lastId: string, blockMs: number): Promise<string> {
    const { keys, keyring = EMPTY_KEYRING } = this.#options;
    const reply = await connection.client.xreadBuffer(
      ...(["COUNT", RECORDS_PER_READ, "BLOCK", blockMs, "STREAMS", keys.events, lastId] as const),
    );
    const [stream] = (reply ?? []) as [Buffer, [Buffer, Buffer[]][]][];
    if (stream === undefined || this.#connection !== connection) return lastId;
    const records = stream[1].map((row) => toRecord(row, keyring));
    for (const record of records) this.#append(record);
    this.#notifyListeners();
    const last = records.at(-1);
    return last === undefined ? lastId : `${last.index}-${last.position}`;
  }

  #append(record: EventRecord): void {
    if (this.#nextPosition !== undefined && !continuesFrom(record, this.#nextPosition)) {
      // Redis trimmed the records in between. Readers that missed them find out when they read from Redis.
      this.#buffer = [];
      this.#bufferedChanges = 0;
    }
    this.#buffer.push(record);
    this.#bufferedChanges += weightOf(record);
    this.#nextPosition = record.next;
    while (this.#bufferedChanges > MAX_BUFFERED_CHANGES && this.#buffer.length > 1) {
      this.#bufferedChanges -= weightOf(this.#buffer.shift());
    }
  }

  #notifyListeners(): void {
    for (const listener of [...this.#listeners]) listener();
  }
}

function weightOf(record: EventRecord | undefined): number {
  let weight = 0;
  for (const { notice = "", details } of record?.changes ?? []) {
    weight +=
      1 + Math.floor((notice.length + (details?.result?.length ?? 0)) / NOTICE_LENGTH_PER_CHANGE);
  }
  return weight;
}

/** Position in `records` of the first one that extends past `from`. */
function firstAfter(records: readonly EventRecord[], from: EventPosition): number {
  let low = 0;
  let high = records.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    const record = records[middle];
    if (record !== undefined && isBefore(from, record.next)) high = middle;
    else low = middle + 1;
  }
  return low;
}

/** Waits for a reconnect or the timeout. */
async function waitForReconnect(connection: RedisConnection, timeoutMs: number): Promise<void> {
  await new Promise<void>((resolve) => {
    const stopWatching = connection.onChange(({ connected }) => {
      if (connected) done();
    });
    const done = (): void => {
      clearTimeout(timer);
      stopWatching();
      resolve();
    };
    const timer = setTimeout(done, timeoutMs);
  });
}
