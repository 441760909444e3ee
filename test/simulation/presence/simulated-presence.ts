// Runs the real streams, witnesses and crash detector over a simulated network, under fake timers. The worker
// is never attached to the leader, so only its presence streams protect it.
import type { InquiryResult } from "../../../src/node/api/workers/presence-service.js";
import type { HoldRequest } from "../../../src/gen/mesh/v1/presence_service.js";
import { CrashDetector } from "../../../src/node/presence/crash-detector.js";
import {
  type DialWitness,
  type PresenceConnection,
  type PresenceListener,
  PresenceStreams,
} from "../../../src/worker/presence/presence-streams.js";
import { HEALTHY_MS, WITNESS_CONTACT_MS } from "../../../src/worker/presence/timing.js";
import { Witness } from "../../../src/node/presence/witness.js";
import type { AttachedWorker } from "../../../src/queue/leader/scheduler/worker-directory.js";

const now = () => Date.now();

export class SimulatedNode {
  /** Undefined while its process is down. */
  witness: Witness | undefined = new Witness(now);
  /** A proxy rejects the worker's new connections. */
  rejects = false;
  /** The node recognizes a proxy in front of it. */
  isProxied = false;
  /** Its port is held by a proxy, and so never rejects a connection. */
  hasSidecar = false;
  /** The worker's connections to it hang. */
  isFirewalled = false;
  cutFromLeaderAtMs: number | undefined;
  /** How late the node notices a closed stream, as it does when it stalls. */
  closeLagMs = 0;
  /** Inquiries wait until this time. */
  stalledUntilMs = 0;
  handshakes = 0;
  pings = 0;
  readonly #streams = new Set<(isOk: boolean) => void>();
  #delayedDeliveries: (() => void)[] | undefined;

  constructor(
    readonly id: string,
    public delayMs: number,
  ) {}

  get silentForMs(): number {
    return now() - (this.cutFromLeaderAtMs ?? now());
  }

  /** Delays all traffic between the worker and this node until `heal`. */
  blackhole(): void {
    this.#delayedDeliveries ??= [];
  }

  heal(): void {
    const delayedDeliveries = this.#delayedDeliveries ?? [];
    this.#delayedDeliveries = undefined;
    for (const deliver of delayedDeliveries) this.#send(deliver);
  }

  /** Resets the streams at both ends, as the protocol assumes. */
  reset(isOk = false): void {
    this.heal();
    for (const closeStream of this.#streams) closeStream(isOk);
  }

  stop(isGraceful: boolean): void {
    this.witness = undefined;
    this.reset(isGraceful);
  }

  start(): void {
    this.witness ??= new Witness(now);
  }

  readonly dial: DialWitness = (_, listener) => {
    this.handshakes += 1;
    return this.#hold(listener);
  };

  #hold(listener: PresenceListener): PresenceConnection {
    const reopen = (next: PresenceListener) => this.#hold(next);
    if (this.isFirewalled) return { ping: () => undefined, reopen, close: () => undefined };
    const { isProxied } = this;
    const isRejected = this.witness === undefined && !this.hasSidecar;
    let lastPing: HoldRequest | undefined;
    let silenceTimer: NodeJS.Timeout | undefined;
    const closeStream = (isOk: boolean) => {
      if (!this.#streams.delete(closeStream)) return;
      clearTimeout(silenceTimer);
      const ping = isOk ? undefined : lastPing;
      if (ping !== undefined)
        setTimeout(() => this.witness?.onStreamClosed(ping, closeStream), this.closeLagMs);
      this.#send(() => listener.onEnd(isOk ? "ok" : isRejected ? "refused" : "broken"));
    };
    this.#streams.add(closeStream);
    if (this.rejects || this.witness === undefined) closeStream(false);
    return {
      ping: (ping) =>
        this.#send(() => {
          if (!this.#streams.has(closeStream)) return;
          lastPing = ping;
          this.pings += 1;
          this.witness?.onPing(ping, closeStream, isProxied);
          clearTimeout(silenceTimer);
          silenceTimer = setTimeout(() => closeStream(true), HEALTHY_MS);
          const vouches = this.silentForMs < WITNESS_CONTACT_MS;
          this.#send(() => listener.onResponse({ vouches, proxied: isProxied }));
        }),
      reopen,
      close: () => this.#send(() => closeStream(false)),
    };
  }

  async inquire(workerId: string, timeoutMs: number): Promise<InquiryResult> {
    const waitForTransit = (ms = this.delayMs) => new Promise((resolve) => setTimeout(resolve, ms));
    const stallMs = Math.max(0, this.stalledUntilMs - now());
    await waitForTransit(Math.min(timeoutMs, this.delayMs + stallMs));
    if (stallMs > timeoutMs) return { kind: "unreachable" };
    if (this.cutFromLeaderAtMs !== undefined) return { kind: "unreachable" };
    if (this.witness === undefined)
      return { kind: this.hasSidecar ? "unreachable" : "not-listening" };
    const testimony = this.witness.testify(workerId);
    await waitForTransit();
    return { kind: "answered", testimonies: new Map(testimony ? [[workerId, testimony]] : []) };
  }

  #send(deliver: () => void): void {
    if (this.#delayedDeliveries === undefined) setTimeout(deliver, this.delayMs);
    else this.#delayedDeliveries.push(deliver);
  }
}

export class SimulatedPresence {
  readonly nodes: SimulatedNode[];
  readonly worker: PresenceStreams;
  /** When the worker aborted its tasks, and when the leader declared it dead. */
  readonly aborts: number[] = [];
  readonly verdicts: number[] = [];
  lastGrantMs = -Infinity;
  /** Whether the worker needs its witnesses. */
  isAwake = true;
  #detector: CrashDetector | undefined;

  constructor(
    delaysMs: readonly number[],
    readonly workerId = "worker~12345678",
    setUp: (node: SimulatedNode, at: number) => void = () => undefined,
    responseMs = 0,
  ) {
    this.nodes = delaysMs.map((delayMs, at) => new SimulatedNode(`n${at + 1}`, delayMs));
    this.nodes.forEach(setUp);
    this.worker = new PresenceStreams({
      workerId,
      addresses: () => this.nodes.map(({ id }) => id).filter((id) => id !== workerId),
      dial: (address, listener) => this.node(address).dial(address, listener),
      monotonicMs: now,
      responseMs: () => responseMs,
      isNeeded: () => this.isAwake,
      onUncovered: () => this.aborts.push(now()),
    });
    this.elect();
  }

  node(id: string): SimulatedNode {
    return this.nodes.find((node) => node.id === id) as SimulatedNode;
  }

  elect(): void {
    this.#detector?.stop();
    this.#detector = new CrashDetector({
      workers: {
        get: () => ({ connected: false, lastGrantMs: this.lastGrantMs }) as AttachedWorker,
        silentForMs: (id) => this.node(id).silentForMs,
      },
      owners: () => [this.workerId],
      members: () => this.nodes.map(({ id }) => id),
      // A node that responds is alive, so the interesting case is one that does not.
      inquire: async (member, _, timeoutMs) => {
        const result = await this.node(member).inquire(this.workerId, timeoutMs);
        return member === this.workerId && result.kind === "answered"
          ? { kind: "unreachable" }
          : result;
      },
      onCrashed: () => this.verdicts.push(now()),
      monotonicMs: now,
    });
  }
}
