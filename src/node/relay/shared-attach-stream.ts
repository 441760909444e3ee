// A follower's one stream to the leader for all its external workers. Messages that arrive together are relayed in one,
// and a change of leader opens one stream instead of hundreds, which would stall the follower into another election.
import type { Client } from "@grpc/grpc-js";
import {
  type AttachRequest,
  type AttachResponse,
  type LeaseGrant,
  WorkerServiceService,
} from "../../gen/mesh/v1/worker_service.js";
import { BatchWriter, messagesOf, passThrough } from "../../rpc/transport/batch-writer.js";

const { path, requestSerialize, responseDeserialize } = WorkerServiceService.attach;

export type LinkMessage = NonNullable<AttachRequest["kind"]>;

/** One worker's connection to the leader. */
export interface Connection {
  isFull(): boolean;
  send(message: LinkMessage): void;
  close(): void;
}

export interface ConnectionListener {
  leaseGranted(lease: LeaseGrant): void;
  onDrain(): void;
  onClose(): void;
}

interface OpenStream {
  readonly leader: string;
  readonly listeners: Map<number, ConnectionListener>;
  /** The listeners that have found the stream full. */
  readonly blocked: Set<ConnectionListener>;
  readonly writer: BatchWriter;
  lastChannel: number;
  close(): void;
}

export class SharedAttachStream {
  #current: OpenStream | undefined;

  /** Opens a channel. The stream lasts until its last channel is closed. */
  connect(leader: string, dial: () => Client, listener: ConnectionListener): Connection {
    if (this.#current?.leader !== leader) this.#current = this.#open(leader, dial());
    const stream = this.#current;
    const { listeners, blocked, writer } = stream;
    const channel = (stream.lastChannel += 1);
    const send = (kind: LinkMessage): void => {
      if (listeners.has(channel)) writer.add(requestSerialize({ channel, kind }));
    };
    listeners.set(channel, listener);
    return {
      send,
      isFull: () => {
        if (writer.isFull) blocked.add(listener);
        return blocked.has(listener);
      },
      close: () => {
        send({ $case: "close", value: true });
        listeners.delete(channel);
        if (listeners.size === 0) stream.close();
      },
    };
  }

  #open(leader: string, client: Client): OpenStream {
    const call = client.makeBidiStreamRequest(path, passThrough, responseDeserialize);
    const listeners = new Map<number, ConnectionListener>();
    const blocked = new Set<ConnectionListener>();
    const writer = new BatchWriter(
      (message, onWritten) => {
        if (call.writable) call.write(message, onWritten);
      },
      () => {
        for (const listener of blocked) listener.onDrain();
        blocked.clear();
      },
    );
    const close = (): void => {
      if (this.#current?.writer === writer) this.#current = undefined;
      writer.flush();
      call.end();
      call.cancel();
      client.close();
    };
    call.on("data", (response: AttachResponse) => {
      for (const { channel = 0, kind } of messagesOf(response)) {
        if (kind?.$case === "lease") listeners.get(channel)?.leaseGranted(kind.value);
        else if (kind?.$case === "closed") listeners.get(channel)?.onClose();
      }
    });
    const onEnd = (): void => {
      for (const listener of listeners.values()) listener.onClose();
    };
    call.on("error", onEnd).on("end", onEnd);
    return { leader, listeners, blocked, writer, lastChannel: 0, close };
  }
}
