// Injects faults into a test mesh's links, by node id, "gateway" or "redis". Killed nodes stay unreachable when
// the other faults are healed.
import {
  GATEWAY_PEER,
  type LinkRule,
  noImpairment,
  REDIS_PEER,
} from "../../src/rpc/links/link-rule.js";
import type { LinkTable } from "../../src/rpc/links/link-table.js";

type Impairment = Partial<Omit<LinkRule, "from" | "to">>;

export class MeshFaults {
  readonly #table: LinkTable;
  readonly #nodes: () => readonly string[];
  readonly #rules = new Map<string, LinkRule>();
  readonly #dead = new Set<string>();

  constructor(table: LinkTable, nodes: () => readonly string[]) {
    this.#table = table;
    this.#nodes = nodes;
  }

  /** Cuts every link between different groups. A peer in no group keeps its links. */
  partition(...groups: readonly (readonly string[])[]): void {
    groups.forEach((group, index) => {
      const others = groups.filter((_, other) => other !== index).flat();
      for (const from of group) for (const to of others) this.#setRule(from, to, { cut: true });
    });
    this.#apply();
  }

  cut(a: string, b: string): void {
    this.impair(a, b, { cut: true });
  }

  /** Cuts the direction from `from` to `to` only. */
  cutOneWay(from: string, to: string): void {
    this.#setRule(from, to, { cut: true });
    this.#apply();
  }

  /** Slows the link, or makes it lossy, both ways. */
  impair(a: string, b: string, impairment: Impairment): void {
    this.#setRule(a, b, impairment);
    this.#setRule(b, a, impairment);
    this.#apply();
  }

  /** Cuts a peer off from all others, except the named ones. */
  isolate(peer: string, ...except: readonly string[]): void {
    for (const other of this.#allPeers()) {
      if (other === peer || except.includes(other)) continue;
      this.#setRule(peer, other, { cut: true });
      this.#setRule(other, peer, { cut: true });
    }
    this.#apply();
  }

  /** Heals the link between two peers, or every link. */
  heal(a?: string, b?: string): void {
    for (const [key, { from, to }] of [...this.#rules]) {
      const endpoints = [from, to];
      if ([a, b].every((peer) => peer === undefined || endpoints.includes(peer))) {
        this.#rules.delete(key);
      }
    }
    this.#apply();
  }

  /** Cuts all of a node's links until it is revived. */
  silence(id: string): void {
    this.#dead.add(id);
    this.#apply();
  }

  revive(id: string): void {
    this.#dead.delete(id);
    this.#apply();
  }

  #setRule(from: string, to: string, impairment: Impairment): void {
    this.#rules.set(`${from} ${to}`, { ...noImpairment(from, to), ...impairment });
  }

  #allPeers(): readonly string[] {
    return [...this.#nodes(), GATEWAY_PEER, REDIS_PEER];
  }

  #apply(): void {
    const allPeers = this.#allPeers();
    for (const from of allPeers) {
      for (const to of allPeers) if (from !== to) this.#applyLink(from, to);
    }
  }

  #applyLink(from: string, to: string): void {
    const configuredRule = this.#rules.get(`${from} ${to}`) ?? noImpairment(from, to);
    const isSilenced = this.#dead.has(from) || this.#dead.has(to);
    const rule = isSilenced ? { ...configuredRule, cut: true } : configuredRule;
    // Setting an unchanged rule again would restart its timer.
    const current = this.#table.direction(from, to).rule ?? noImpairment(from, to);
    if (JSON.stringify(current) !== JSON.stringify(rule)) this.#table.set(rule);
  }
}
