// The base of BullMQ's backend: the queue's names, and the life of the connection.
import { EventEmitter } from "node:events";
import type { IQueueBackend, QueueBaseOptions } from "bullmq";
import pRetry from "p-retry";
import { UnavailableError } from "../../../rpc/calls/client-errors.js";
import { EXTRA_LANE_LABEL } from "../intake.js";
import { UNNAMED_WORKER } from "../job-format.js";
import type { MeshQueue } from "../mesh-queue.js";
import { FLOW_PRODUCER } from "../names.js";
import { openingOf } from "../opening.js";
import { redisOf } from "../owner.js";
import { QueueCalls } from "../queue-calls.js";
import { RETRY } from "../session.js";

/** A "sibling" backend serves one queue of a flow. It shares the connection of the backend that created it. */
export type Role = "queue" | "worker" | "events" | "sibling";

export type Result<Name extends keyof IQueueBackend> = IQueueBackend[Name] extends (
  ...args: never[]
) => infer Returned
  ? Returned
  : never;

export function sliceRange<Item>(items: readonly Item[], start: number, end: number): Item[] {
  return items.slice(start, end === -1 ? undefined : end + 1);
}

export abstract class ConnectionCalls extends EventEmitter {
  readonly keys = {};
  readonly qualifiedName: string;
  closing: Promise<void> | undefined;
  protected readonly role: Role;
  // These are private, so that inspecting or serializing a BullMQ object does not reach them.
  readonly #queue: MeshQueue;
  readonly #options: QueueBaseOptions;
  readonly #calls: QueueCalls;
  readonly #release: (() => Promise<void>) | undefined;

  constructor(queue: MeshQueue, options: QueueBaseOptions, role: Role) {
    super();
    this.qualifiedName = queue.qualifiedName;
    this.role = role;
    this.#queue = queue;
    this.#options = options;
    this.#calls = new QueueCalls(queue, role === "worker", redisOf(options.connection));
    this.#release = role === "sibling" ? undefined : queue.session.acquire();
    if (role === "queue" && queue.name !== FLOW_PRODUCER) this.open();
  }

  /** Public for the layer for BullMQ 5. */
  get meshQueue(): MeshQueue {
    return this.#queue;
  }

  protected get options(): QueueBaseOptions {
    return this.#options;
  }

  protected get calls(): QueueCalls {
    return this.#calls;
  }

  waitUntilReady(): Promise<void> {
    return this.closing === undefined ? this.meshQueue.session.ready() : Promise.resolve();
  }

  close(): Promise<void> {
    return (this.closing ??= this.#close());
  }

  disconnect(): Promise<void> {
    return this.close();
  }

  toKey(type: string): string {
    return this.meshQueue.jobKey(type);
  }

  parseNodeKey(key: string): Result<"parseNodeKey"> {
    return this.meshQueue.parseJobKey(key);
  }

  clientName(suffix = ""): string {
    return `${this.meshQueue.prefix}:${Buffer.from(this.meshQueue.name).toString("base64")}${suffix}`;
  }

  getClientList(): Promise<string[]> {
    return this.calls.read(undefined, async (queue) => {
      const lines = (await queue.workers())
        .filter(({ labels }) => !labels.includes(EXTRA_LANE_LABEL))
        .map(({ id, host }) => {
          const [name] = id.split("~");
          return `id=${id} addr=${host} name=${this.clientName(name === UNNAMED_WORKER ? "" : `:w:${name}`)}`;
        });
      return [
        [...lines, ...Array.from(queue.listeners.values(), (name) => `name=${name}`)].join("\n"),
      ];
    });
  }

  /** The first call that needs the queue tries again, and reports the error. */
  protected open(): void {
    const opening = openingOf(this.meshQueue, this.calls.redis).open("read");
    opening?.catch(() => undefined);
  }

  /** Waits out an outage of any length, until this backend closes. */
  protected patiently<T>(call: () => Promise<T>, onOutage?: (error: Error) => void): Promise<T> {
    const shouldRetry = ({ error }: { error: Error }): boolean => {
      const waits = error instanceof UnavailableError && this.closing === undefined;
      if (waits) onOutage?.(error);
      return waits;
    };
    return pRetry(call, { ...RETRY, shouldRetry });
  }

  protected readonly emitError = (error: Error): void => {
    if (this.listenerCount("error") > 0) this.emit("error", error);
  };

  /** Runs when the backend closes, before it releases the connection. */
  protected finishCalls(): Promise<void> {
    return this.calls.drain();
  }

  async #close(): Promise<void> {
    this.calls.close();
    await this.finishCalls();
    await this.#release?.();
    this.emit("close");
  }
}
