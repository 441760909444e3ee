// Replaces the system's resolver for one name.
import { randomUUID } from "node:crypto";
import dns from "node:dns";
import { onTestFinished, vi } from "vitest";

export interface FakeName {
  /** Unique, because a process remembers the names that it has resolved. */
  readonly host: string;
  response: readonly string[] | "fails" | "hangs";
  lookups: number;
}

/** It lasts until the test finishes. */
export function fakeName(response: FakeName["response"]): FakeName {
  const name: FakeName = { host: `${randomUUID()}.invalid`, response, lookups: 0 };
  const original = dns.promises.lookup;
  const lookUp = (host: string, options: dns.LookupAllOptions): Promise<dns.LookupAddress[]> => {
    if (host !== name.host) return original(host, options);
    name.lookups += 1;
    if (name.response === "hangs") return new Promise(() => undefined);
    if (name.response === "fails") return Promise.reject(new Error("getaddrinfo EAI_AGAIN"));
    return Promise.resolve(name.response.map((address) => ({ address, family: 4 })));
  };
  const spy = vi.spyOn(dns.promises, "lookup").mockImplementation(lookUp as typeof original);
  onTestFinished(() => spy.mockRestore());
  return name;
}
