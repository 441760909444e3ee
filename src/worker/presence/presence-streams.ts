// Keeps the presence streams of a worker, or of several that share them, open, each to a different node.
//
// While no worker needs a witness, the slots sleep: they send no pings, and do not reopen the streams that the nodes
// then end with status OK. The witnesses see the same as for a frozen worker, so crash detection stays safe.
import type { HoldRequest, HoldResponse } from "../../gen/mesh/v1/presence_service.js";
import { isExternalWorker } from "../../contract/input/identifiers.js";
import { Cover } from "./cover.js";
import {
  LONG_GRACE,
  PING_INTERVAL_MS,
  SHORT_GRACE,
  ATTESTATION_MS,
  WITNESS_COUNT,
} from "./timing.js";

const FIRST_RETRY_MS = 25;
const MAX_RETRY_MS = 1_000;
/** A longer backoff would sleep through the time that the worker has to reconnect. */
const MAX_URGENT_RETRY_MS = 50;
/** Time allowed for the last ping to arrive before its stream is cancelled. */
const LAST_PING_MS = 1_000;
const COVER_CHECK_INTERVAL_MS = 50;
/** A task waits at most this long for its witnesses, which it needs in case it crashes the process. */
export const WITNESS_WAIT_MS = 200;
/**
 * A load balancer may have picked a dead backend. The timeout doubles each time it expires, to allow for slow
 * links. An address that is known to be direct has none, because a second connection would reach the same busy node.
 */
const FIRST_RESPONSE_TIMEOUT_MS = 1_000;
/** A node that is slow to accept connections would still perform the handshake of each one that was given up. */
const TIMEOUT_PER_RESPONSE_TIME = 4;

/** How a stream ended. "refused" means that the machine rejected the connection. */
export type StreamEnd = "ok" | "broken" | "refused";

export interface PresenceConnection {
  ping(request: HoldRequest): void;
  /** Opens another stream on the connection, once this one has ended. */
  reopen(listener: PresenceListener): PresenceConnection;
  close(): void;
}

export interface PresenceListener {
  onResponse(response: HoldResponse): void;
  onEnd(endReason: StreamEnd): void;
}

/** Opens a stream. The listener is never called synchronously. */
export type DialWitness = (address: string, listener: PresenceListener) => PresenceConnection;

export interface PresenceStreamsOptions {
  readonly workerId: string;
  /** Whether other workers may be added. Default: no. */
  readonly mayShare?: boolean;
  /** Possible witnesses, the preferred ones first. */
  readonly addresses: () => readonly string[];
  readonly dial: DialWitness;
  readonly monotonicMs: () => number;
  /** How long the nodes have recently taken to respond on another stream. Default: no time. */
  readonly responseMs?: () => number;
  /** Whether a worker has a task or expects one. Call `wake` once it becomes true. Default: always. */
  readonly isNeeded?: () => boolean;
  /** Called when a stream is established for workers. From then on, their crash is detected. */
  readonly onEstablished?: (workerIds: readonly string[]) => void;
  /** Called repeatedly while the leader may declare the worker dead. */
  readonly onUncovered: () => void;
}

interface Slot {
  readonly number: number;
  address: string | undefined;
  connection: PresenceConnection | undefined;
  /** A connection whose stream the node has ended. The next stream to it needs no handshake. */
  spare?: PresenceConnection | undefined;
  timer: NodeJS.Timeout | undefined;
  /** Sends the next ping early, or wakes the slot. Undefined while a response is due. */
  pingNow?: (() => void) | undefined;
  isAsleep?: boolean;
  /** Consecutive streams that were never established, and those of them that timed out. */
  failures: number;
  timeouts: number;
  /** The addresses of those streams. It is cleared when every address has been tried. */
  readonly tried: Set<string>;
}

export class PresenceStreams {
  readonly #options: PresenceStreamsOptions;
  readonly #cover = new Cover();
  readonly #slots = Array.from({ length: WITNESS_COUNT }, (_, number): Slot => ({
    number,
    address: undefined,
    connection: undefined,
    timer: undefined,
    failures: 0,
    timeouts: 0,
    tried: new Set(),
  }));
  /** Addresses at which a stream has been established, and whether a proxy was in between. */
  readonly #isProxiedByAddress = new Map<string, boolean>();
  #coverCheckTimer: NodeJS.Timeout | undefined;
  /** The slots that have woken and are not established again yet. */
  #waking: { readonly slots: Set<Slot>; readonly done: Promise<void>; finish(): void } | undefined;
  /** Each change replaces the array. */
  #workerIds: string[];

  constructor(options: PresenceStreamsOptions) {
    this.#options = options;
    this.#workerIds = [options.workerId];
    for (const slot of this.#slots) this.#open(slot);
  }

  /** This looks like a crash to the witnesses, so call it only when no task runs. */
  stop(): void {
    clearTimeout(this.#coverCheckTimer);
    for (const slot of this.#slots) close(slot);
  }

  add(workerId: string): void {
    this.#setWorkerIds([...this.#workerIds, workerId]);
  }

  /**
   * Removing the last worker stops the streams.
   * @param isLeaving notifies the witnesses that this is not a crash
   */
  remove(workerId: string, isLeaving: boolean): void {
    const others = this.#workerIds.filter((id) => id !== workerId);
    for (const slot of isLeaving ? this.#slots : []) {
      const { connection } = slot;
      connection?.ping({ ...this.#pingOf(slot, [workerId]), leaving: true });
      if (others.length > 0) continue;
      slot.connection = undefined;
      setTimeout(() => connection?.close(), LAST_PING_MS);
    }
    if (others.length > 0) this.#setWorkerIds(others);
    else this.stop();
  }

  /**
   * Wakes the slots. A witness reports the stream from before the sleep as present until a new one replaces it, so a
   * task should wait for every witness that worked.
   * @returns what it should wait for, unless the slots are awake
   */
  wake(): Promise<void> | undefined {
    if (this.#slots.some(({ isAsleep }) => isAsleep === true))
      this.#setWorkerIds([...this.#workerIds]);
    return this.#waking?.done;
  }

  #awaitSlots(slots: readonly Slot[]): void {
    if (slots.length === 0 || this.#waking !== undefined) return;
    const { promise: done, resolve } = Promise.withResolvers<void>();
    const finish = (): void => {
      clearTimeout(timer);
      this.#waking = undefined;
      resolve();
    };
    const timer = setTimeout(finish, WITNESS_WAIT_MS);
    this.#waking = { slots: new Set(slots), done, finish };
  }

  #stopAwaiting(slot: Slot): void {
    if (this.#waking?.slots.delete(slot) === true && this.#waking.slots.size === 0)
      this.#waking.finish();
  }

  /** Runs the slot's next action after a delay. If no worker needs a witness then, it waits for `wake`. */
  #scheduleOrSleep(slot: Slot, delayMs: number, action: () => void): void {
    const { isNeeded, monotonicMs } = this.#options;
    const sleepIfUnneeded = (): boolean => {
      slot.isAsleep = isNeeded?.() === false && !this.#cover.isExposed(monotonicMs());
      if (slot.isAsleep) slot.pingNow = action;
      return slot.isAsleep;
    };
    clearTimeout(slot.timer);
    if (sleepIfUnneeded()) return;
    schedule(slot, delayMs, () => {
      if (!sleepIfUnneeded()) action();
    });
  }

  #setWorkerIds(workerIds: string[]): void {
    this.#workerIds = workerIds;
    const hasWorked = ({ address, failures }: Slot): boolean =>
      address !== undefined && failures === 0;
    this.#awaitSlots(this.#slots.filter((slot) => slot.isAsleep === true && hasWorked(slot)));
    for (const slot of this.#slots) slot.pingNow?.();
  }

  #pingOf({ number, address }: Slot, ids: string[]): HoldRequest {
    const sharedBy = this.#options.mayShare === true ? { ids } : undefined;
    return { workerId: ids[0] ?? "", slot: number, address, sharedBy };
  }

  #open(slot: Slot): void {
    const { dial, monotonicMs, onEstablished } = this.#options;
    const address = this.#nextAddress(slot);
    if (address !== slot.address) slot.spare?.close();
    const spare = address === slot.address ? slot.spare : undefined;
    slot.address = address;
    slot.spare = slot.pingNow = undefined;
    if (address === undefined) {
      this.#stopAwaiting(slot);
      this.#scheduleOrSleep(slot, MAX_RETRY_MS, () => this.#open(slot));
      return;
    }
    let isEstablished = false;
    let sentAtMs = 0;
    let sentIds = this.#workerIds;
    let establishedIds: readonly string[] = [];
    const endStream = (endReason: StreamEnd, keepsConnection = false): void => {
      if (keepsConnection) slot.connection = undefined;
      close(slot);
      if (keepsConnection) slot.spare = connection;
      this.#recordEnd(slot.number, address, isEstablished, endReason);
      if (!isEstablished) {
        this.#stopAwaiting(slot);
        slot.failures += 1;
        slot.tried.add(address);
      }
      const maxMs = this.#cover.isReconnecting(monotonicMs()) ? MAX_URGENT_RETRY_MS : MAX_RETRY_MS;
      const waitMs = Math.min(maxMs, FIRST_RETRY_MS * (2 ** slot.failures - 1));
      this.#scheduleOrSleep(slot, waitMs, () => this.#open(slot));
    };
    const ping = (): void => {
      sentAtMs = monotonicMs();
      sentIds = this.#workerIds;
      slot.pingNow = undefined;
      slot.isAsleep = false;
      connection.ping(this.#pingOf(slot, sentIds));
      // A close is not evidence of a crash before the second ping, or after a silence as long as `ATTESTATION_MS`.
      const timeoutMs =
        isEstablished || this.#isProxiedByAddress.get(address) === false
          ? ATTESTATION_MS
          : Math.max(
              FIRST_RESPONSE_TIMEOUT_MS * 2 ** slot.timeouts,
              TIMEOUT_PER_RESPONSE_TIME * (this.#options.responseMs?.() ?? 0),
            );
      schedule(slot, Math.min(ATTESTATION_MS, timeoutMs), () => {
        if (!isEstablished) slot.timeouts += 1;
        endStream("ok");
      });
    };
    const listener: PresenceListener = {
      onResponse: ({ vouches: isAttested, proxied = false }) => {
        if (slot.connection !== connection) return;
        if (isAttested) this.#cover.recordAttestation(slot.number, sentAtMs);
        // A worker that was added needs two pings, as the first one did.
        if (establishedIds === this.#workerIds) {
          slot.pingNow = ping;
          this.#scheduleOrSleep(slot, PING_INTERVAL_MS, ping);
          return;
        }
        isEstablished = true;
        establishedIds = sentIds;
        this.#isProxiedByAddress.set(address, proxied);
        slot.failures = slot.timeouts = 0;
        slot.tried.clear();
        ping();
        this.#stopAwaiting(slot);
        onEstablished?.(establishedIds);
      },
      onEnd: (endReason) => {
        if (slot.connection === connection)
          endStream(endReason, isEstablished && endReason === "ok");
      },
    };
    const connection = spare?.reopen(listener) ?? dial(address, listener);
    slot.connection = connection;
    ping();
  }

  #recordEnd(slot: number, address: string, wasEstablished: boolean, endReason: StreamEnd): void {
    const nowMs = this.#options.monotonicMs();
    const isNode = !isExternalWorker(this.#options.workerId);
    const isProxied = this.#isProxiedByAddress.get(address) === true;
    this.#cover.recordStreamEnd(slot, nowMs);
    if (wasEstablished && endReason !== "ok") {
      this.#cover.expose(address, isNode || isProxied ? LONG_GRACE : SHORT_GRACE, nowMs);
      // Without cover, it would have to give up its lease.
      void this.wake();
    } else if (endReason === "refused" && isNode && !isProxied) {
      // The witness is dead and its observations are lost. This lets the last surviving node keep its tasks.
      this.#cover.withdraw(address);
    }
    this.#checkCover();
  }

  /**
   * Returns the same address after a stream that worked, and otherwise the first untried one that no other slot
   * uses. One slot always uses an address that has worked, because the others may be firewalled.
   */
  #nextAddress(slot: Slot): string | undefined {
    const addresses = this.#options.addresses();
    for (const known of this.#isProxiedByAddress.keys()) {
      if (!addresses.includes(known) && !this.#slots.some(({ address }) => address === known)) {
        this.#isProxiedByAddress.delete(known);
      }
    }
    const hasWorked = (address = ""): boolean => this.#isProxiedByAddress.has(address);
    const taken = this.#slots.filter((other) => other !== slot).map(({ address }) => address);
    const free = addresses.filter((address) => !taken.includes(address));
    const mustUseWorkingAddress = !taken.some(hasWorked) && free.some(hasWorked);
    const candidates = mustUseWorkingAddress ? free.filter(hasWorked) : free;
    if (slot.failures === 0 && candidates.includes(slot.address ?? "")) return slot.address;
    if (candidates.every((address) => slot.tried.has(address))) slot.tried.clear();
    return candidates.find((address) => !slot.tried.has(address));
  }

  #checkCover(): void {
    const { onUncovered, monotonicMs } = this.#options;
    clearTimeout(this.#coverCheckTimer);
    if (!this.#cover.isExposed(monotonicMs())) return;
    this.#coverCheckTimer = setTimeout(() => this.#checkCover(), COVER_CHECK_INTERVAL_MS);
    if (this.#cover.mustAbort(monotonicMs())) onUncovered();
  }
}

function schedule(slot: Slot, delayMs: number, action: () => void): void {
  clearTimeout(slot.timer);
  slot.timer = setTimeout(action, delayMs);
}

function close(slot: Slot): void {
  const connection = slot.connection ?? slot.spare;
  clearTimeout(slot.timer);
  slot.connection = slot.spare = slot.pingNow = undefined;
  slot.isAsleep = false;
  connection?.close();
}
