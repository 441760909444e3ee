// Writes the messages of a stream that several workers share. Those that are ready together travel as one `batch`,
// because gRPC's cost is per message, and it writes only one or two of them per turn of the event loop.
import { WireWriter } from "../../wire/writer.js";

const LENGTH_DELIMITED = 2;
/** The tags of `batch` in the requests and responses of Work and Attach, and of its list. */
const TAG = { batch: (15 << 3) | LENGTH_DELIMITED, messages: (1 << 3) | LENGTH_DELIMITED };
/** A larger message travels alone. */
const MAX_BATCH_BYTES = 64 * 1_024;

/** A serializer for messages that are already encoded. */
export const passThrough = (message: Buffer): Buffer => message;

/** Above this, a sender should wait for the stream. */
const FULL_BYTES = 1_024 * 1_024;

export class BatchWriter {
  /** The bytes that the stream has not written yet. */
  pendingBytes = 0;
  readonly #write: (message: Buffer, onWritten: () => void) => void;
  readonly #onIdle: (() => void) | undefined;
  #batch: Buffer[] = [];
  #batchBytes = 0;

  /** @param onIdle called whenever everything has been written */
  constructor(write: (message: Buffer, onWritten: () => void) => void, onIdle?: () => void) {
    this.#write = write;
    this.#onIdle = onIdle;
  }

  get isFull(): boolean {
    return this.pendingBytes > FULL_BYTES;
  }

  add(message: Buffer): void {
    if (this.#batchBytes + message.length > MAX_BATCH_BYTES) this.flush();
    if (this.pendingBytes === 0) queueMicrotask(() => this.flush());
    this.#batch.push(message);
    this.#batchBytes += message.length;
    this.pendingBytes += message.length;
  }

  /** Ends the current batch, without waiting for earlier ones to be written. */
  flush(): void {
    const [messages, bytes] = [this.#batch, this.#batchBytes];
    if (messages[0] === undefined) return;
    [this.#batch, this.#batchBytes] = [[], 0];
    this.#write(messages.length === 1 ? messages[0] : encodeBatch(messages), () => {
      this.pendingBytes -= bytes;
      if (this.pendingBytes === 0) this.#onIdle?.();
      else if (this.pendingBytes === this.#batchBytes) this.flush();
    });
  }
}

function encodeBatch(messages: readonly Buffer[]): Buffer {
  const writer = new WireWriter().uint32(TAG.batch).fork();
  for (const message of messages) writer.uint32(TAG.messages).bytes(message);
  return writer.join().finishPooled();
}

/** A request or response of Work or Attach. */
export interface ChannelMessage {
  readonly channel?: number | undefined;
  readonly kind?: { readonly $case: string; readonly value: unknown } | undefined;
}

/** The messages of a batch, or else the message itself. */
export function messagesOf<Message extends ChannelMessage>(message: Message): readonly Message[] {
  const { kind } = message;
  return kind?.$case === "batch" ? (kind.value as { messages: Message[] }).messages : [message];
}
