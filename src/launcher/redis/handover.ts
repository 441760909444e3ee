// Hands the primary over before a clean stop. Sentinel performs the failover. This module first ends the replication
// stream at a position that the replicas have reached, so that no server is ahead of the new primary and none needs a
// full sync.
import { setTimeout as sleep } from "node:timers/promises";
import type { Redis } from "ioredis";
import type { HostPort } from "../../contract/input/host-port.js";
import { OnDemandClient, serverEndpoint } from "../../platform/redis/sentinel.js";
import { TopologyReader } from "../../platform/redis/topology.js";
import { ASK_TIMEOUT_MS } from "../children/probe.js";
import type { AddressBook } from "./address-book.js";
import type { Placement } from "./group-config.js";
import type { LocalServer } from "./local-server.js";
import { readRedisFacts, readSentinelFacts, type SentinelFacts } from "./server-facts.js";

/** How long to wait for the Sentinels to promote another Redis. */
export const PROMOTION_TIMEOUT_MS = 8_000;
/** Sentinel reads a replica's role every 10 s, and needs up to two more reads to convert a former primary. */
const REPLICA_TIMEOUT_MS = 25_000;
/** A pause also holds up the Sentinels' pings, so it must end well before they take the primary for dead. */
const CATCH_UP_MS = 500;
const PAUSE_MS = 1_000;
const CATCH_UP_POLL_MS = 5;
const RETRY_PAUSE_AFTER_MS = 1_000;
const POLL_MS = 100;

interface Machine {
  readonly placement: Placement;
  readonly book: AddressBook;
  readonly redis: LocalServer;
  readonly sentinel: LocalServer;
}

/**
 * @returns the new primary, or undefined if this machine has none to hand over or no other machine stays
 * @throws if no replica took over
 */
export async function handOver(machine: Machine): Promise<HostPort | undefined> {
  const handover = new Handover(machine);
  try {
    return (await handover.endStream()) ? await handover.promote() : undefined;
  } finally {
    handover.close();
  }
}

/** Whether Sentinel would promote one of these hosts. It goes by priority and offset, as it last read them. */
export function wouldPromote(
  hosts: readonly string[],
  replicas: SentinelFacts["replicas"],
): boolean {
  const candidates = replicas.filter(({ isUp, priority }) => isUp && priority > 0);
  const others = candidates.filter(({ host }) => !hosts.includes(host));
  return candidates.some(
    ({ host, priority, offset }) =>
      hosts.includes(host) &&
      others.every((other) => (other.priority - priority || offset - other.offset) > 0),
  );
}

/** Sentinel meets a new machine's Sentinel within 2 s, but takes up to 10 s to discover its Redis. */
function candidateHosts({ replicas, peers }: SentinelFacts): string[] {
  const undiscovered = peers.filter(
    ({ host, downForMs }) => downForMs === 0 && !replicas.some((one) => one.host === host),
  );
  return [...replicas.filter(({ isUp }) => isUp), ...undiscovered].map(({ host }) => host);
}

class Handover {
  readonly #machine: Machine;
  readonly #topology: TopologyReader;
  readonly #clients = new Map<string, OnDemandClient>();

  constructor(machine: Machine) {
    this.#machine = machine;
    this.#topology = new TopologyReader(machine.placement.group);
  }

  close(): void {
    this.#topology.close();
    for (const client of this.#clients.values()) client.disconnect();
  }

  /** Waits for a replica that is in sync, and turns this Redis into a replica. False if there is nothing to do. */
  async endStream(): Promise<boolean> {
    const { placement, redis } = this.#machine;
    const { host: ownHost } = placement.redis;
    const deadlineMs = performance.now() + REPLICA_TIMEOUT_MS;
    for (;;) {
      const isLastTry = performance.now() > deadlineMs;
      const view = await this.#readSentinel();
      if (view.primary.host !== ownHost) return false;
      const hosts = candidateHosts(view);
      // A machine that is stopping too has given up its priority.
      const staying = (await this.#readReplicas(hosts)).filter(({ priority }) => priority !== 0);
      const isReconnecting = view.replicas.some(({ isUp, downForMs }) => !isUp && downForMs === 0);
      if (staying.length === 0 && (!isReconnecting || isLastTry)) return false;
      if (view.isTilted) throw new Error("this machine's Sentinel is in TILT mode");
      const linked = staying
        .filter(({ link }) => link?.state === "up" && link.primary.host === ownHost)
        .map(({ host }) => host);
      const isReady =
        !view.isFailingOver &&
        wouldPromote(linked, view.replicas) &&
        (isLastTry || (await this.#areKnownAsReplicas(linked)));
      if (isReady && (await redis.call((own) => this.#demote(own, linked)))) return true;
      if (isLastTry) throw new Error("no replica is in sync");
      await sleep(isReady ? RETRY_PAUSE_AFTER_MS : POLL_MS);
    }
  }

  async promote(): Promise<HostPort> {
    const { placement, sentinel } = this.#machine;
    await sentinel.call((client) => client.call("SENTINEL", "FAILOVER", placement.group.name));
    const deadlineMs = performance.now() + PROMOTION_TIMEOUT_MS;
    let view: SentinelFacts;
    do {
      await sleep(POLL_MS);
      view = await this.#readSentinel();
    } while (view.isFailingOver && performance.now() < deadlineMs);
    if (view.primary.host === placement.redis.host) throw new Error("no replica was promoted");
    return view.primary;
  }

  /**
   * A primary that only rejects writes still adds to its stream: pings, expired keys and the Sentinels' messages. A
   * replica adds nothing, and still responds to the Sentinels.
   * @returns false if the replicas did not catch up in time
   */
  async #demote(own: Redis, linked: readonly string[]): Promise<boolean> {
    await own.call("CLIENT", "PAUSE", PAUSE_MS, "WRITE");
    try {
      const synced = await this.#catchUp(own, linked);
      const [target] = synced;
      if (target === undefined || !wouldPromote(synced, (await this.#readSentinel()).replicas))
        return false;
      const { book, placement } = this.#machine;
      await own.call("REPLICAOF", book.spelling(target), placement.redis.port);
      return true;
    } finally {
      await own.call("CLIENT", "UNPAUSE");
    }
  }

  /** Returns the replicas that have the whole stream. The primary's own figures for them are up to a second old. */
  async #catchUp(own: Redis, linked: readonly string[]): Promise<string[]> {
    const startMs = performance.now();
    for (;;) {
      const { offset } = await readRedisFacts(own);
      const synced = (await this.#readReplicas(linked)).filter((one) => one.offset >= offset);
      const elapsedMs = performance.now() - startMs;
      // Writes have resumed.
      if (elapsedMs >= PAUSE_MS) return [];
      if (synced.length === linked.length || elapsedMs > CATCH_UP_MS) {
        return synced.map(({ host }) => host);
      }
      await sleep(CATCH_UP_POLL_MS);
    }
  }

  /** A Sentinel that still takes a returned replica for a former primary would undo its promotion. */
  async #areKnownAsReplicas(hosts: readonly string[]): Promise<boolean> {
    const topology = this.#machine.book.named(await this.#topology.read());
    return (
      topology.kind === "group" &&
      topology.sentinels
        .flatMap(({ replicas }) => replicas)
        .every(({ host, isUp, isPromotable }) => isPromotable || !isUp || !hosts.includes(host))
    );
  }

  /** Omits those that do not respond, because they cannot take over. */
  async #readReplicas(hosts: readonly string[]) {
    const { group, redis } = this.#machine.placement;
    const responses = hosts.map((host) => {
      const endpoint = serverEndpoint(group, { host, port: redis.port });
      const client = this.#clients.get(host) ?? new OnDemandClient(endpoint, ASK_TIMEOUT_MS);
      this.#clients.set(host, client);
      return client.run(readRedisFacts).then(
        (facts) => [{ ...this.#machine.book.named(facts), host }],
        () => [],
      );
    });
    return (await Promise.all(responses)).flat();
  }

  async #readSentinel(): Promise<SentinelFacts> {
    const { placement, sentinel, book } = this.#machine;
    return book.named(await sentinel.call((one) => readSentinelFacts(one, placement.group.name)));
  }
}
