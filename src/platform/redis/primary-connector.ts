// Keeps a process's connections on the primary of a Sentinel group. The ioredis connector asks one Sentinel at a
// time and closes sockets gracefully, so a machine that drops packets costs it up to three timeouts after the
// promotion. This one asks all Sentinels concurrently, and moves as soon as any of them knows a newer primary.
import type { Redis } from "ioredis";
import type { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import type { HostPort } from "../../contract/input/host-port.js";
import { SingleFlight } from "../collections/single-flight.js";
import { resolveInAdvance } from "../network/host-addresses.js";
import { createClient, tlsOptionsFor } from "./client.js";
import { type SentinelGroup, toHostPort } from "./endpoint.js";
import { probeWhenIdle } from "./idle-probe.js";
import {
  addressText,
  type GroupView,
  OnDemandClient,
  readView,
  sentinelEndpoint,
} from "./sentinel.js";
import { ServerConnector } from "./server-connector.js";

/** The Sentinel that performs a failover publishes the first at the promotion, and the second only at the end. */
const FAILOVER_EVENTS = ["+promoted-slave", "+switch-master"];
/** A new machine's name is resolved before a failover needs it. */
const MEMBER_EVENTS = ["+sentinel", "+slave"];
const MAX_RECONNECT_MS = 1_000;
/** How long a reconnection waits for a Sentinel to confirm the last known primary. */
const CONFIRMATION_WAIT_MS = 500;

interface WatchedSentinel {
  readonly subscriber: Redis;
  readonly stopProbing: () => void;
  /** Stays connected, because TLS handshakes would delay a failover on a busy machine. */
  readonly reader: OnDemandClient;
  readonly refresh: SingleFlight;
  /** Undefined unless its last response was successful. */
  view: GroupView | undefined;
}

export interface PrimaryInUse {
  readonly address: string;
  /** The configuration epoch of the failover that promoted it. */
  readonly epoch: number;
}

const watches = new WeakMap<SentinelGroup, PrimaryWatch>();

/** The configured Sentinels, which may all have been replaced, and those that this process is connected to. */
export function knownSentinels(group: SentinelGroup): readonly HostPort[] {
  return [...group.sentinels, ...(watches.get(group)?.connectedSentinels ?? [])];
}

/** Shared by the connections to one endpoint. It is connected to the Sentinels while it has listeners. */
class PrimaryWatch {
  readonly #group: SentinelGroup;
  readonly #timeoutMs: number;
  readonly #sentinels = new Map<string, WatchedSentinel>();
  readonly #listeners = new Set<(view: GroupView) => void>();
  #newest: GroupView | undefined;

  constructor(group: SentinelGroup, timeoutMs: number) {
    this.#group = group;
    this.#timeoutMs = timeoutMs;
  }

  get connectedSentinels(): readonly HostPort[] {
    return [...this.#sentinels].flatMap(([address, { subscriber }]) =>
      subscriber.status === "ready" ? toHostPort(address) : [],
    );
  }

  /** Returns a function that unsubscribes. */
  onPrimary(listener: (view: GroupView) => void): () => void {
    this.#listeners.add(listener);
    for (const sentinel of this.#group.sentinels) this.#watch(sentinel);
    return () => {
      this.#listeners.delete(listener);
      if (this.#listeners.size > 0) return;
      for (const { subscriber, stopProbing, reader } of this.#sentinels.values()) {
        stopProbing();
        subscriber.disconnect();
        reader.disconnect();
      }
      this.#sentinels.clear();
      this.#newest = undefined;
    };
  }

  /**
   * Resolves on the first response. Listeners learn of a newer primary from a later one. Without a response, the
   * last known primary is used: Sentinels block while they wait for DNS, and the primary does not.
   */
  async locate(): Promise<GroupView> {
    const requests = [...this.#sentinels.values()].map(({ refresh }) => refresh.run());
    const response = Promise.any(requests).catch((error: unknown) => error as AggregateError);
    const failure = await (this.#newest === undefined
      ? response
      : Promise.race([response, sleep(CONFIRMATION_WAIT_MS)]));
    if (this.#newest !== undefined) return this.#newest;
    const reasons = new Set(failure?.errors.map((error: Error) => error.message));
    throw new Error(`no sentinel reports a primary: ${[...reasons].join("; ")}`);
  }

  #watch(address: HostPort): void {
    if (this.#sentinels.has(addressText(address)) || this.#listeners.size === 0) return;
    const endpoint = sentinelEndpoint(this.#group, address);
    const reader = new OnDemandClient(endpoint, this.#timeoutMs);
    const subscriber = createClient(endpoint, this.#timeoutMs, {
      enableReadyCheck: false,
      autoResubscribe: false,
      disconnectTimeout: 0,
      socketTimeout: this.#timeoutMs,
      autoResendUnfulfilledCommands: false,
      retryStrategy: () => Math.min(MAX_RECONNECT_MS, this.#timeoutMs),
    });
    const stopProbing = probeWhenIdle(subscriber);
    const refresh = new SingleFlight(() => this.#refresh(address, sentinel));
    const sentinel: WatchedSentinel = { subscriber, stopProbing, reader, refresh, view: undefined };
    this.#sentinels.set(addressText(address), sentinel);
    const ignore = (): void => undefined;
    const update = (): void => void refresh.run().catch(ignore);
    subscriber.on("error", ignore).on("message", update);
    subscriber.on("ready", () => {
      subscriber.subscribe(...FAILOVER_EVENTS).then(update, ignore);
      // An ACL may allow only the channels that ordinary clients use.
      subscriber.subscribe(...MEMBER_EVENTS).catch(ignore);
      // Whatever broke this connection has probably stalled the other one.
      subscriber.once("close", () => reader.disconnect());
    });
  }

  async #refresh(address: HostPort, sentinel: WatchedSentinel): Promise<void> {
    if (this.#sentinels.get(addressText(address)) !== sentinel) return;
    const view = await sentinel.reader
      .run((client) => readView(client, this.#group.name))
      .catch((error: unknown) => {
        sentinel.view = undefined;
        throw error;
      });
    const previous = sentinel.view ?? view;
    sentinel.view = view;
    for (const peer of view.peers) if (peer.downForMs === 0) this.#watch(peer);
    for (const { host } of [...view.peers, ...view.replicas]) resolveInAdvance(host);
    // Only current views count, because the epochs restart if the group is created again.
    let newest = view;
    for (const other of this.#sentinels.values()) {
      if (other.view !== undefined && other.view.epoch > newest.epoch) newest = other.view;
    }
    // Sentinels can name the same primary differently, so an address is compared only with that Sentinel's last.
    const hasMoved =
      newest.epoch !== this.#newest?.epoch ||
      addressText(view.primary) !== addressText(previous.primary);
    this.#newest = newest;
    if (hasMoved) for (const listener of this.#listeners) listener(newest);
  }
}

export class PrimaryConnector extends ServerConnector {
  readonly #group: SentinelGroup;
  readonly #watch: PrimaryWatch;
  #inUse: PrimaryInUse | undefined;
  /** Whether a failover closed the last connection, so the next one needs no backoff. */
  hasMoved = false;
  /** Stops following the group. */
  readonly close: () => void;

  constructor(group: SentinelGroup, timeoutMs: number) {
    super({ connectTimeout: timeoutMs, disconnectTimeout: timeoutMs });
    this.#group = group;
    this.#watch = watches.get(group) ?? new PrimaryWatch(group, timeoutMs);
    watches.set(group, this.#watch);
    this.close = this.#watch.onPrimary(({ primary, epoch }) => {
      const previous = this.#inUse;
      if (previous === undefined) return;
      this.#inUse = { address: addressText(primary), epoch };
      if (previous.address === this.#inUse.address) return;
      this.hasMoved = true;
      this.fail(new Error(`the primary has moved to ${addressText(primary)}`));
    });
  }

  get inUse(): PrimaryInUse | undefined {
    return this.#inUse;
  }

  override async connect(): Promise<Socket> {
    this.connecting = true;
    this.hasMoved = false;
    return this.#dial(await this.#watch.locate());
  }

  #dial({ primary, epoch }: GroupView): Promise<Socket> {
    if (!this.connecting) throw new Error("Connection is closed.");
    const { tls } = this.#group;
    this.#inUse = { address: addressText(primary), epoch };
    return this.connectTo(primary, tls && tlsOptionsFor(primary, tls));
  }

  /** Rejects a server that is not the primary. */
  override check({ role = "master" }: { readonly role?: string }): boolean {
    return role === "master";
  }
}
