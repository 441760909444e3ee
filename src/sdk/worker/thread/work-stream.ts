// One Work stream to one node, with a channel for each worker on it. node-stream.ts decides when to replace it.
import type { Client, ClientDuplexStream } from "@grpc/grpc-js";
import {
  ExternalWorkerServiceService,
  type WorkRequest,
  type WorkResponse,
} from "../../../gen/mesh/v1/external_worker_service.js";
import type { LeaseGrant } from "../../../gen/mesh/v1/worker_service.js";
import { BatchWriter, passThrough } from "../../../rpc/transport/batch-writer.js";
import { reportMessages } from "../../../worker/agent/outboxes.js";
import type { LeaderChannel } from "../../../worker/agent/worker-agent.js";

/** Reports travel in small messages, so that a stream that a proxy cuts short delivers some. */
const REPORTS_MESSAGE_BYTES = 192 * 1_024;
const CLOSE_GRACE_MS = 50;
const { path, requestSerialize, responseDeserialize } = ExternalWorkerServiceService.work;

export interface Channel<Worker> extends LeaderChannel {
  readonly worker: Worker;
  readonly number: number;
  isWelcomed: boolean;
  /** Whether its latest lease has slowed its keepalives, and it has sent none since. No lease is due. */
  isResting: boolean;
  send(kind: WorkRequest["kind"]): void;
  /** Records a lease, and returns when its keepalive was sent, unless a later one already had its response. */
  acknowledge(lease: LeaseGrant): number | undefined;
}

export class WorkStream<Worker> {
  readonly call: ClientDuplexStream<Buffer, WorkResponse>;
  readonly channels = new Map<Worker, Channel<Worker>>();
  /** Whether the node accepts batches and further channels. */
  isShared = false;
  readonly #byNumber = new Map<number, Channel<Worker>>();
  readonly #isNumbered: boolean;
  readonly #onWake: () => void;
  readonly #writer = new BatchWriter((message, onWritten) => {
    if (this.call.writable) this.call.write(message, onWritten);
  });
  #lastNumber = 0;
  #sentBytes = 0;
  /** Bytes sent before the latest acknowledged keepalive. */
  #deliveredBytes = 0;

  /**
   * @param isNumbered false for a worker that never shares its stream
   * @param onWake called when a keepalive ends `isResting`
   */
  constructor(client: Client, isNumbered: boolean, onWake: () => void) {
    this.#onWake = onWake;
    this.call = client.makeBidiStreamRequest(path, passThrough, responseDeserialize);
    this.#isNumbered = isNumbered;
  }

  get unconfirmedBytes(): number {
    return this.#sentBytes - this.#deliveredBytes;
  }

  /** Whether no worker expects a lease. */
  get isResting(): boolean {
    for (const { isResting } of this.channels.values()) if (!isResting) return false;
    return true;
  }

  /** A response without a number is for the first channel. */
  channelOf({ channel = 1 }: WorkResponse): Channel<Worker> | undefined {
    return this.#byNumber.get(channel);
  }

  open(worker: Worker): Channel<Worker> {
    const number = (this.#lastNumber += 1);
    const keepalives = new Map<number, { readonly atMs: number; readonly sentBytes: number }>();
    const send = (kind: WorkRequest["kind"]): void => this.#send(number, kind);
    const channel: Channel<Worker> = {
      worker,
      number,
      isWelcomed: false,
      isResting: false,
      send,
      sendKeepalive: (value) => {
        keepalives.set(value.sequence, { atMs: performance.now(), sentBytes: this.#sentBytes });
        send({ $case: "keepalive", value });
        const wasResting = channel.isResting && this.isResting;
        channel.isResting = false;
        if (wasResting) this.#onWake();
      },
      sendProgress: (tasks) => send({ $case: "progress", value: { tasks: [...tasks] } }),
      sendLogs: (tasks) => send({ $case: "logs", value: { tasks: [...tasks] } }),
      sendReports: (reports) => {
        for (const part of reportMessages(reports, REPORTS_MESSAGE_BYTES))
          send({ $case: "reports", value: { reports: [...part] } });
      },
      acknowledge: ({ sequence, idleMs }) => {
        const keepalive = keepalives.get(sequence);
        this.#deliveredBytes = Math.max(this.#deliveredBytes, keepalive?.sentBytes ?? 0);
        for (const pending of keepalives.keys())
          if (pending <= sequence) keepalives.delete(pending);
        channel.isResting = idleMs !== undefined && keepalives.size === 0;
        return keepalive?.atMs;
      },
    };
    this.channels.set(worker, channel);
    this.#byNumber.set(number, channel);
    return channel;
  }

  /** Requires `isShared`. */
  close({ worker, number }: Channel<Worker>): void {
    this.#send(number, { $case: "close", value: true });
    this.channels.delete(worker);
    this.#byNumber.delete(number);
  }

  /** Half-closes the stream after the messages so far. Resolves once the node has read them, or has had time to. */
  end(): Promise<void> {
    this.#writer.flush();
    this.call.end();
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, CLOSE_GRACE_MS);
      this.call.once("status", () => {
        clearTimeout(timer);
        resolve();
      });
    });
  }

  #send(number: number, kind: WorkRequest["kind"]): void {
    if (!this.call.writable) return;
    const message = requestSerialize({ kind, channel: this.#isNumbered ? number : undefined });
    this.#sentBytes += message.length;
    if (this.isShared) this.#writer.add(message);
    else this.call.write(message);
  }
}
