// Finds links that lose many packets. They pass enough heartbeats for Raft and Sentinel, while work crawls. Nothing is
// sent for this: Linux lists the connections that are retransmitting. A kernel acknowledges data even if its process
// is busy, so overload does not look like loss.
import { readFile } from "node:fs/promises";
import { SocketAddress } from "node:net";
import { endianness } from "node:os";
import { parseHostPort } from "../../contract/input/host-port.js";
import { addressesOf } from "../../platform/network/host-addresses.js";

/** The connections are listed only while the machine resends this share of its segments, because the list is long. */
const MIN_RESENT_SHARE = 0.01;
const COUNTERS_INTERVAL_MS = 1_000;
/** How long a recovery or a relapse counts. */
const WINDOW_MS = 8_000;
/** A lossy link has this many more relapses than a multiple of the best link's, so that loss on all links blames none. */
const EXCESS_RELAPSES = 4;
const TIMES_THE_BEST = 3;

/** The OutSegs and RetransSegs counters in /proc/net/snmp. */
const SEGMENT_COUNTERS = /^Tcp:(?: -?\d+){10} (\d+) (\d+)/m;
/** An established connection in /proc/net/tcp: its endpoints, its remote address and its unrecovered timeouts. */
const CONNECTION = /: (\w+:\w+ (\w+):\w+) 01 \S+ \S+ (\w+)/g;

interface Link {
  recoveredAtMs: number;
  /** When connections stalled after a recovery. In an outage, all stall before any recovers. */
  relapsesAtMs: number[];
}

export class LossyLinks {
  readonly #monotonicMs: () => number;
  readonly #read: (name: string) => Promise<string>;
  #counters = { sent: Infinity, resent: 0, atMs: -Infinity, areHigh: false };
  /** The endpoints of the connections that were retransmitting at the last check. */
  #stalled = new Set<string>();
  #links = new Map<string, Link>();
  #isChecking = false;

  /** @param read returns a file of /proc/net, or "" if the system lacks it */
  constructor(monotonicMs: () => number, read = readKernelTable) {
    this.#monotonicMs = monotonicMs;
    this.#read = read;
  }

  /** The peers to which many packets are lost. A peer that cannot be reached at all is not one of them. */
  get lossyPeers(): string[] {
    const counts = [...this.#links.values()].map((link) => this.#recentRelapses(link).length);
    const limit = EXCESS_RELAPSES + (counts.length > 1 ? TIMES_THE_BEST * Math.min(...counts) : 0);
    return [...this.#links.keys()].filter((_, index) => (counts[index] ?? 0) >= limit);
  }

  /** @param peers host:port by node ID */
  async check(peers: ReadonlyMap<string, string>): Promise<void> {
    if (this.#isChecking) return;
    this.#isChecking = true;
    if (await this.#isResending()) await this.#updateLinks(peers);
    else this.#stalled.clear();
    this.#isChecking = false;
  }

  async #isResending(): Promise<boolean> {
    const [before, atMs] = [this.#counters, this.#monotonicMs()];
    if (atMs - before.atMs < COUNTERS_INTERVAL_MS) return before.areHigh;
    const [, sent = 0, resent = 0] =
      SEGMENT_COUNTERS.exec(await this.#read("snmp"))?.map(Number) ?? [];
    const areHigh = (resent - before.resent) / (sent - before.sent) >= MIN_RESENT_SHARE;
    this.#counters = { sent, resent, atMs, areHigh };
    return areHigh;
  }

  async #updateLinks(peers: ReadonlyMap<string, string>): Promise<void> {
    const changes = await this.#readChanges();
    const nowMs = this.#monotonicMs();
    const links = new Map<string, Link>();
    for (const [id, address] of peers) {
      const link = this.#links.get(id) ?? { recoveredAtMs: -Infinity, relapsesAtMs: [] };
      links.set(id, link);
      if (changes.length === 0) continue;
      const ips = await addressesOf(parseHostPort(address)?.host ?? "").catch(() => []);
      const own = changes.filter(({ ip }) => ips.some((one) => one.address === ip));
      if (own.some(({ isStalled }) => isStalled) && nowMs - link.recoveredAtMs < WINDOW_MS)
        link.relapsesAtMs = [...this.#recentRelapses(link), nowMs];
      if (own.some(({ isStalled }) => !isStalled)) link.recoveredAtMs = nowMs;
    }
    this.#links = links;
  }

  /** The connections that have stalled or recovered since the last check. */
  async #readChanges(): Promise<{ ip: string; isStalled: boolean }[]> {
    const table = (await this.#read("tcp")) + (await this.#read("tcp6"));
    const before = this.#stalled;
    this.#stalled = new Set();
    return [...table.matchAll(CONNECTION)].flatMap(([, endpoints = "", remote = "", timeouts]) => {
      const isStalled = Number(`0x${timeouts}`) > 0;
      if (isStalled) this.#stalled.add(endpoints);
      return isStalled === before.has(endpoints) ? [] : [{ ip: ipOf(remote), isStalled }];
    });
  }

  #recentRelapses({ relapsesAtMs }: Link): number[] {
    return relapsesAtMs.filter((atMs) => this.#monotonicMs() - atMs < WINDOW_MS);
  }
}

function readKernelTable(name: string): Promise<string> {
  return readFile(`/proc/net/${name}`, "latin1").catch(() => "");
}

/** The kernel prints an address as 32-bit words in the machine's byte order. */
function ipOf(hex: string): string {
  const bytes = Buffer.from(hex, "hex");
  if (endianness() === "LE") bytes.swap32();
  if (bytes.length === 4) return bytes.join(".");
  const address = bytes.toString("hex").replace(/.{4}(?!$)/g, "$&:");
  return new SocketAddress({ address, family: "ipv6" }).address.replace(/^::ffff:/, "");
}
