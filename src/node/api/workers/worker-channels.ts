// Splits a Work or Attach stream into one channel per worker. Each channel behaves like a stream of its own, and
// messages without a channel number belong to the stream itself.
import type { MethodDefinition } from "@grpc/grpc-js";
import { QueueError, requireThat } from "../../../contract/errors.js";
import {
  BatchWriter,
  type ChannelMessage,
  messagesOf,
} from "../../../rpc/transport/batch-writer.js";
import type { BidiStream, StreamListener } from "../server/bidi-stream.js";

/** Closing a channel does not free what it has sent, so a peer that does not read must not open more. */
const MAX_UNREAD_BYTES = 64 * 1_024 * 1_024;

export type WorkerChannel<Response> = Pick<
  BidiStream<unknown, Response>,
  "isClosed" | "isFull" | "isSending" | "send" | "reject"
>;

interface Closed {
  readonly channel: number;
  readonly kind: { readonly $case: "closed"; readonly value: string };
}

export interface ChannelOptions<Request, Response> {
  /** See `BidiStream.listen`. */
  readonly peerLabel: string;
  readonly maxChannels: number;
  readonly encode: (response: Response | Closed) => Buffer;
  /** Whether an error concerns only its own channel. Any other ends the stream. */
  readonly isChannelError: (error: QueueError) => boolean;
  /** Called before a channel's first message. */
  readonly open: (channel: WorkerChannel<Response>, isNumbered: boolean) => StreamListener<Request>;
  readonly onClose?: () => void;
}

/** Lets a method also send the encoded messages of `serveChannels`. */
export function withChannels<Request, Response>(
  method: MethodDefinition<Request, Response>,
): MethodDefinition<Request, Response | Buffer> {
  const responseSerialize = (response: Response | Buffer): Buffer =>
    Buffer.isBuffer(response) ? response : method.responseSerialize(response);
  return { ...method, responseSerialize };
}

export function serveChannels<Request extends ChannelMessage, Response extends ChannelMessage>(
  stream: BidiStream<Request, Response>,
  options: ChannelOptions<Request, Response>,
): void {
  const { encode, maxChannels } = options;
  const listeners = new Map<number | undefined, StreamListener<Request>>();
  /** The channels that have sent something since the writer was last idle. */
  let sending = new Set<number>();
  const writer = new BatchWriter(
    (message, onWritten) => stream.sendEncoded(message, onWritten),
    () => {
      const written = sending;
      sending = new Set();
      for (const number of written) listeners.get(number)?.onWritten?.();
    },
  );

  const close = (number: number | undefined): void => {
    const listener = listeners.get(number);
    listeners.delete(number);
    listener?.onClose();
  };
  const reject = (channel: number | undefined, error: unknown): void => {
    if (channel !== undefined && error instanceof QueueError && options.isChannelError(error)) {
      writer.add(encode({ channel, kind: { $case: "closed", value: error.message } }));
      close(channel);
    } else stream.reject(error);
  };
  const open = (number: number): StreamListener<Request> => {
    const rule = `must be one of at most ${maxChannels} on a stream: open another stream`;
    requireThat(listeners.size < maxChannels, "channel", rule);
    const channel: WorkerChannel<Response> = {
      get isClosed() {
        return listeners.get(number) !== listener;
      },
      get isFull() {
        return writer.isFull;
      },
      get isSending() {
        return sending.has(number);
      },
      send: (response) => {
        if (channel.isClosed) return;
        sending.add(number);
        writer.add(encode({ kind: response.kind, channel: number } as Response));
        // An announcement is useless if it arrives with the message that it announces.
        if (response.kind?.$case === "incomingBytes") writer.flush();
      },
      reject: (error) => {
        if (!channel.isClosed) reject(number, error);
      },
    };
    const listener = options.open(channel, true);
    return listener;
  };
  const receive = (request: Request): void => {
    const { channel, kind } = request;
    if (kind?.$case === "close" && channel !== undefined) {
      close(channel);
      return;
    }
    if (!listeners.has(channel)) {
      // The channel was closed while this message was in flight.
      if (channel !== undefined && kind?.$case !== "hello") return;
      if (writer.pendingBytes > MAX_UNREAD_BYTES) {
        stream.reject(new QueueError("overloaded", "read the stream before opening channels"));
        return;
      }
      listeners.set(channel, channel === undefined ? options.open(stream, false) : open(channel));
    }
    listeners.get(channel)?.onMessage(request);
  };

  stream.listen(options.peerLabel, {
    onMessage: (message) => {
      for (const request of messagesOf(message)) {
        try {
          if (!stream.isClosed) receive(request);
        } catch (error) {
          reject(request.channel, error);
        }
      }
    },
    onWritten: () => listeners.get(undefined)?.onWritten?.(),
    onClose: () => {
      for (const number of listeners.keys()) close(number);
      options.onClose?.();
    },
  });
}
