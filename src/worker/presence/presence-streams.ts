// Keeps a worker's presence streams open, each to another node.
import {
  type ChannelCredentials,
  credentials,
  type Interceptor,
  status,
  type StatusObject,
} from "@grpc/grpc-js";
import {
  type HoldRequest,
  type HoldResponse,
  PresenceServiceClient,
} from "../../gen/mesh/v1/presence_service.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import {
  PING_EVERY_MS,
  VOUCH_MS,
  WITNESSES,
  COVER_MS,
  EXPOSURE_MS,
  RECONNECT_MS,
} from "./timing.js";

const FIRST_RETRY_MS = 25;
const MAX_RETRY_MS = 1_000;
/** A longer backoff would sleep through the time that the worker has to reconnect. */
const MAX_URGENT_RETRY_MS = 50;
const CHECK_COVER_MS = 50;

export interface PresenceConnection {
  ping(request: HoldRequest): void;
  close(): void;
}

export interface PresenceListener {
  answered(response: HoldResponse): void;
  ended(isOk: boolean): void;
}

/** Opens a stream. The listener is never called synchronously. */
export type DialWitness = (address: string, listener: PresenceListener) => PresenceConnection;

export interface PresenceStreamsOptions {
  readonly workerId: string;
  /** Possible witnesses, the preferred ones first. */
  readonly addresses: () => readonly string[];
  readonly dial: DialWitness;
  readonly monotonicMs: () => number;
  /** A stream is established: from now on a crash is noticed. */
  readonly onEstablished?: () => void;
  /**
   * Called repeatedly while the leader may declare the worker dead. A node needs none: its listening port
   * proves that it is alive.
   */
  readonly onUncovered?: () => void;
}

interface Slot {
  readonly number: number;
  address: string | undefined;
  connection: PresenceConnection | undefined;
  timer: NodeJS.Timeout | undefined;
  /** Consecutive streams that were never established. */
  failures: number;
}

export class PresenceStreams {
  readonly #options: PresenceStreamsOptions;
  readonly #cover = new Cover();
  readonly #slots = Array.from({ length: WITNESSES }, (_, number): Slot => ({
    number,
    address: undefined,
    connection: undefined,
    timer: undefined,
    failures: 0,
  }));
  #check: NodeJS.Timeout | undefined;

  constructor(options: PresenceStreamsOptions) {
    this.#options = options;
    for (const slot of this.#slots) this.#open(slot);
  }

  /** This looks like a crash to the witnesses, so call it only when no task runs. */
  stop(): void {
    clearTimeout(this.#check);
    for (const slot of this.#slots) close(slot);
  }

  #open(slot: Slot): void {
    const { workerId, dial, monotonicMs, onEstablished } = this.#options;
    slot.address = this.#nextAddress(slot);
    if (slot.address === undefined) {
      schedule(slot, MAX_RETRY_MS, () => this.#open(slot));
      return;
    }
    let isEstablished = false;
    let sentAtMs = 0;
    const end = (isAbrupt: boolean): void => {
      close(slot);
      this.#cover.ended(slot.number, isAbrupt, monotonicMs());
      this.#checkCover();
      slot.failures = isEstablished ? 0 : slot.failures + 1;
      const maxMs = this.#cover.isReconnecting(monotonicMs()) ? MAX_URGENT_RETRY_MS : MAX_RETRY_MS;
      const waitMs = Math.min(maxMs, FIRST_RETRY_MS * (2 ** slot.failures - 1));
      schedule(slot, waitMs, () => this.#open(slot));
    };
    const ping = (): void => {
      sentAtMs = monotonicMs();
      connection.ping({ workerId, slot: slot.number });
      // By then the witness no longer counts the stream as healthy, so closing it is harmless.
      schedule(slot, VOUCH_MS, () => end(false));
    };
    const connection = dial(slot.address, {
      answered: ({ vouches }) => {
        if (slot.connection !== connection) return;
        if (vouches) this.#cover.vouched(slot.number, sentAtMs);
        if (isEstablished) {
          schedule(slot, PING_EVERY_MS, ping);
          return;
        }
        isEstablished = true;
        ping();
        onEstablished?.();
      },
      ended: (isOk) => {
        if (slot.connection === connection) end(isEstablished && !isOk);
      },
    });
    slot.connection = connection;
    ping();
  }

  /** The same address after a stream that worked, otherwise the next one that no other slot uses. */
  #nextAddress(slot: Slot): string | undefined {
    const taken = this.#slots.filter((other) => other !== slot).map(({ address }) => address);
    const free = this.#options.addresses().filter((address) => !taken.includes(address));
    const at = free.indexOf(slot.address ?? "");
    return free[at >= 0 && slot.failures === 0 ? at : (at + 1) % free.length];
  }

  #checkCover(): void {
    const { onUncovered, monotonicMs } = this.#options;
    clearTimeout(this.#check);
    if (onUncovered === undefined || !this.#cover.isExposed(monotonicMs())) return;
    this.#check = setTimeout(() => this.#checkCover(), CHECK_COVER_MS);
    if (this.#cover.mustAbort(monotonicMs())) onUncovered();
  }
}

function schedule(slot: Slot, delayMs: number, action: () => void): void {
  clearTimeout(slot.timer);
  slot.timer = setTimeout(action, delayMs);
}

function close(slot: Slot): void {
  const { connection } = slot;
  clearTimeout(slot.timer);
  slot.connection = undefined;
  connection?.close();
}

export function grpcDialer(
  secured: ChannelCredentials = credentials.createInsecure(),
  interceptors: Interceptor[] = [],
): DialWitness {
  return (address, listener) => {
    const client = new PresenceServiceClient(address, secured, {
      ...NODE_CHANNEL_OPTIONS,
      // An HTTP/2 ping timeout would close the connection to a node that is only silent.
      "grpc.keepalive_time_ms": -1,
      interceptors,
    });
    const stream = client.hold();
    stream.on("data", (response: HoldResponse) => listener.answered(response));
    stream.on("status", ({ code }: StatusObject) => listener.ended(code === status.OK));
    // The status follows.
    stream.on("error", () => undefined);
    return {
      ping: (request) => void stream.write(request),
      close: () => {
        stream.cancel();
        client.close();
      },
    };
  };
}

// The worker's half of crash detection: it must abort before the leader can mistake it for dead.

/**
 * A worker is *exposed* while a witness may report one of its streams as closed, and *covered* while
 * another would report it as present. All times are from one monotonic clock.
 */
class Cover {
  /** When the cover of each slot ends or ended. */
  readonly #untilMs = new Map<number, number>();
  #exposedSinceMs = -Infinity;
  #exposedUntilMs = -Infinity;

  /** A witness vouched in response to the ping that was sent at `sentAtMs`. */
  vouched(slot: number, sentAtMs: number): void {
    this.#untilMs.set(slot, sentAtMs + COVER_MS);
  }

  /** @param isAbrupt the stream had been established, and did not end with status OK */
  ended(slot: number, isAbrupt: boolean, nowMs: number): void {
    this.#untilMs.set(slot, Math.min(nowMs, this.#untilMs.get(slot) ?? -Infinity));
    if (!isAbrupt) return;
    if (!this.isExposed(nowMs)) this.#exposedSinceMs = nowMs;
    this.#exposedUntilMs = nowMs + EXPOSURE_MS;
  }

  isExposed(nowMs: number): boolean {
    return nowMs < this.#exposedUntilMs;
  }

  /** The worker has lost its cover, and can still save its tasks by reconnecting. */
  isReconnecting(nowMs: number): boolean {
    return this.isExposed(nowMs) && this.#uncoveredForMs(nowMs) >= 0 && !this.mustAbort(nowMs);
  }

  mustAbort(nowMs: number): boolean {
    return this.isExposed(nowMs) && this.#uncoveredForMs(nowMs) >= RECONNECT_MS;
  }

  #uncoveredForMs(nowMs: number): number {
    return nowMs - Math.max(this.#exposedSinceMs, ...this.#untilMs.values());
  }
}
