// Finds the IP address by which every machine reaches a named one. Sentinel and Redis block while they resolve a name,
// so `server` can give them these addresses instead. No machine can tell alone: many resolve their own name to a
// loopback address, and behind NAT a name may have no address that works for all.
import { isIP } from "node:net";
import { networkInterfaces } from "node:os";
import { isWildcard, parseHostPort } from "../../contract/input/host-port.js";
import type { HostAddresses, MachineAddresses } from "../../gen/mesh/v1/fitness.js";
import { addressesOf, msSinceLookupFailed } from "../../platform/network/host-addresses.js";
import type { MemberReport } from "./findings.js";

const RESOLVE_EVERY_MS = 2_000;
/** Each switch between names and addresses restarts the Sentinels, so DNS must work for this long first. */
const DNS_RECOVERED_AFTER_MS = 30_000;

interface OwnMachine {
  readonly host: string;
  readonly listenHost: string;
  /** `redis.announce` */
  readonly announce: "names" | "addresses";
}

/** The names of the members' machines, as this one resolves them. */
export class ResolvedHosts {
  readonly #own: OwnMachine;
  readonly #addresses = new Map<string, { addresses: string[]; askedAtMs: number }>();

  constructor(own: OwnMachine) {
    this.#own = own;
  }

  /** Omits a name that has never been resolved. */
  get latest(): HostAddresses[] {
    return [...this.#addresses]
      .filter(([, { addresses }]) => addresses.length > 0)
      .map(([host, { addresses }]) => ({
        ...{ host, addresses },
        needsAddress:
          this.#own.announce === "addresses" || msSinceLookupFailed(host) < DNS_RECOVERED_AFTER_MS,
      }));
  }

  /** @param memberAddresses host:port */
  refresh(memberAddresses: readonly string[]): void {
    const hosts = memberAddresses.flatMap((address) => parseHostPort(address)?.host ?? []);
    for (const host of this.#addresses.keys())
      if (!hosts.includes(host)) this.#addresses.delete(host);
    for (const host of hosts.filter((one) => isIP(one) === 0)) {
      const entry = this.#addresses.get(host) ?? { addresses: [], askedAtMs: -Infinity };
      this.#addresses.set(host, entry);
      if (performance.now() - entry.askedAtMs < RESOLVE_EVERY_MS) continue;
      entry.askedAtMs = performance.now();
      addressesOf(host).then(
        (found) => {
          const addresses = found.map(({ address }) => address);
          entry.addresses = host === this.#own.host ? this.#ownAddresses(addresses) : addresses;
        },
        () => undefined,
      );
    }
  }

  /** This machine also reaches itself at any of its interfaces, if it listens there. */
  #ownAddresses(resolved: readonly string[]): string[] {
    const { listenHost } = this.#own;
    const local = Object.values(networkInterfaces()).flatMap((list) => list ?? []);
    const all = [...new Set([...resolved, ...local.map(({ address }) => address)])];
    if (listenHost === "0.0.0.0") return all.filter((address) => isIP(address) === 4);
    const isForeign = (address: string): boolean => local.every((one) => one.address !== address);
    return isWildcard(listenHost) || isIP(listenHost) === 0
      ? all
      : all.filter((address) => address === listenHost || isForeign(address));
  }
}

/** The addresses of each name on which the reporting members agree. */
export function agreedAddresses(members: readonly MemberReport[]): MachineAddresses[] {
  const views = members.map(({ report, isSilent }) => (isSilent ? [] : (report?.resolved ?? [])));
  const hosts = new Set(views.flat().map(({ host }) => host));
  // The name of a lost machine often stops resolving, which is no DNS outage.
  const liveHosts = members.filter(({ isSilent }) => !isSilent).flatMap((one) => one.hosts);
  const inUse = views
    .flat()
    .some(({ host, needsAddress }) => needsAddress && liveHosts.includes(host));
  const machines = [...hosts].sort().map((host) => {
    const lists = views.flatMap((view) => view.filter((one) => one.host === host));
    const [first, ...others] = lists.map(({ addresses }) => addresses);
    const shared = (first ?? []).filter((one) => others.every((list) => list.includes(one)));
    return {
      host,
      addresses: shared.sort((a, b) => isIP(a) - isIP(b) || (a < b ? -1 : 1)),
      unanimous: lists.length === members.length && lists.length > 1,
      inUse,
    };
  });
  // The last known address of a lost machine may have been given to another.
  const live = machines.filter(({ host }) =>
    members.some((one) => one.hosts[0] === host && one.report !== undefined && !one.isSilent),
  );
  const isFree = (address: string): boolean => !live.some((one) => one.addresses.includes(address));
  return machines.map((one) =>
    live.includes(one) ? one : { ...one, addresses: one.addresses.filter(isFree) },
  );
}
