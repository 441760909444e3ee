// Resolves host names, and remembers the results so that a reconnection does not depend on DNS.
//
// A name has at most one lookup in flight. libuv runs lookups on at most half of its threads, so those that hang
// cannot delay file syncs.
import dns, { type LookupAddress } from "node:dns";
import { isIP, type LookupFunction } from "node:net";
import { parseHostPort } from "../../contract/input/host-port.js";

/** A working resolver responds within this time, so a name that has moved does not lead to its old address. */
const FRESH_RESULT_WAIT_MS = 100;
/** A name that is only resolved in advance is resolved again after this long. */
const ADVANCE_INTERVAL_MS = 60_000;
/** A lookup that takes this long counts as failed. It would put a Sentinel into TILT mode. */
const SLOW_LOOKUP_MS = 2_000;
const MAX_NAMES = 1_024;

interface Name {
  /** The last successful result. */
  addresses?: readonly LookupAddress[];
  resolvedAtMs: number;
  failedAtMs: number;
  lookup?: Lookup | undefined;
}

interface Lookup {
  readonly startedAtMs: number;
  readonly result: Promise<readonly LookupAddress[]>;
  /** Resolves once the lookup has finished or is overdue. */
  readonly waited: Promise<void>;
}

/** Least recently used first. */
const names = new Map<string, Name>();

/**
 * Returns the current addresses of a host, or the last known ones if the lookup fails or is slow.
 * @throws the error of the lookup, if the name has never been resolved
 */
export async function addressesOf(host: string): Promise<readonly LookupAddress[]> {
  const family = isIP(host);
  if (family !== 0) return [{ address: host, family }];
  const name = nameOf(host);
  const { result, waited } = lookUp(host, name);
  await waited;
  return name.addresses ?? result;
}

/** The time since a lookup of this host last failed or was slow. Infinity if none has. */
export function msSinceLookupFailed(host: string): number {
  const name = names.get(host);
  if (name === undefined) return Infinity;
  return isSlow(name.lookup) ? 0 : performance.now() - name.failedAtMs;
}

/** Resolves a host that a failover may need later. */
export function resolveInAdvance(host: string): void {
  if (isIP(host) !== 0) return;
  const name = nameOf(host);
  if (performance.now() - name.resolvedAtMs >= ADVANCE_INTERVAL_MS) lookUp(host, name);
}

/** @param addresses host:port */
export function resolveAllInAdvance(addresses: Iterable<string>): void {
  for (const address of addresses) {
    const host = parseHostPort(address)?.host;
    if (host !== undefined) resolveInAdvance(host);
  }
}

/** `addressesOf` as the `lookup` option of a socket. */
export const lookUpRemembered: LookupFunction = (host, { all }, done) => {
  addressesOf(host).then(
    (addresses) => {
      if (all === true) done(null, [...addresses]);
      else done(null, addresses[0]?.address ?? "", addresses[0]?.family);
    },
    (error: unknown) => done(error as Error, ""),
  );
};

function nameOf(host: string): Name {
  const name = names.get(host) ?? { resolvedAtMs: -Infinity, failedAtMs: -Infinity };
  names.delete(host);
  names.set(host, name);
  for (const oldest of names.keys()) {
    if (names.size <= MAX_NAMES) break;
    names.delete(oldest);
  }
  return name;
}

function lookUp(host: string, name: Name): Lookup {
  if (name.lookup !== undefined) return name.lookup;
  const result = dns.promises.lookup(host, { all: true });
  const waited = new Promise<void>((resolve) => {
    // After a stall of this process, a result that has arrived still counts.
    const timer = setTimeout(() => setImmediate(resolve), FRESH_RESULT_WAIT_MS);
    const finish = (hasFailed: boolean): void => {
      if (hasFailed) name.failedAtMs = performance.now();
      name.lookup = undefined;
      clearTimeout(timer);
      resolve();
    };
    result.then(
      (addresses) => {
        name.addresses = addresses;
        name.resolvedAtMs = performance.now();
        finish(isSlow(name.lookup));
      },
      () => finish(true),
    );
  });
  return (name.lookup = { startedAtMs: performance.now(), result, waited });
}

function isSlow(lookup: Lookup | undefined): boolean {
  return lookup !== undefined && performance.now() - lookup.startedAtMs >= SLOW_LOOKUP_MS;
}
