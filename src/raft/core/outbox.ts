// Collects the output for the next `Ready`: messages, confirmed reads and a received snapshot chunk.
import type { RaftEvent } from "./raft-event.js";
import type { AppendResponse, Message } from "./message.js";
import type { ReadReady, Write } from "./ready.js";
import type { SnapshotMeta } from "./types.js";

export type ReceivedChunk = NonNullable<Write["snapshotChunk"]>;

export class Outbox {
  messages: Message[] = [];
  /** Messages that may be sent only after the batch's write is durable. */
  messagesAfter: Message[] = [];
  reads: ReadReady[] = [];
  chunk: ReceivedChunk | undefined;
  restore: SnapshotMeta | undefined;
  membershipChanged = false;
  /** Events are included in the next batch but do not trigger one. */
  events: RaftEvent[] = [];

  send(message: Message): void {
    this.messages.push(message);
  }

  sendAfterWrite(message: Message): void {
    const last = this.messagesAfter.at(-1);
    // Coalesce acknowledgements in one batch, because the highest match index implies the others.
    if (last !== undefined && isAck(message) && isAck(last) && isSameRecipient(last, message)) {
      if (message.result.matchIndex >= last.result.matchIndex) this.messagesAfter.pop();
      else return;
    }
    this.messagesAfter.push(message);
  }
}

type Acknowledgement = AppendResponse & { readonly result: { readonly success: true } };

function isAck(message: Message): message is Acknowledgement {
  return message.kind === "append-response" && message.result.success;
}

function isSameRecipient(a: Message, b: Message): boolean {
  return a.to === b.to && a.term === b.term && a.admittedAt === b.admittedAt;
}
