// Applies and removes fault rules at both ends of a link. Its calls bypass the impaired links, so that a cut
// link can still be healed.
import type { ChannelCredentials } from "@grpc/grpc-js";
import type { ActiveLinkRule, UnreachablePeer } from "../../gen/mesh/v1/chaos_service.js";
import type { Problem } from "../../gen/mesh/v1/task_service.js";
import {
  checkLinkRule,
  GATEWAY_PEER,
  InvalidLinkRule,
  type LinkRule,
  REDIS_PEER,
} from "../links/link-rule.js";
import type { LinkTable } from "../links/link-table.js";
import { reasonOf, type CallOutcome } from "../transport/call-outcome.js";
import { ClientPool } from "../transport/client-pool.js";
import { mergedRules, type MergedRule, wireActiveRule, wireRule } from "./link-rule-codec.js";
import { type PeerStub, tryPeer, stubOf } from "../transport/unary-client.js";

const LINK_CONNECT_TIMEOUT_MS = 1_000;
const LINK_CALL_TIMEOUT_MS = 2_000;
/** Maximum nodes that a link rule is sent to at a time. */
const MAX_LINK_PEERS = 64;

export interface LinkControlOptions {
  /** The name of this node or gateway. */
  readonly self: string;
  readonly table: LinkTable;
  /** The address of every known node, by ID. */
  readonly nodes: () => ReadonlyMap<string, string>;
  /** Default: no TLS. */
  readonly credentials?: ChannelCredentials | undefined;
}

/** Thrown if an end of a link is not a known node. */
export class UnknownPeer extends InvalidLinkRule {}

/** The link from one peer to another, and the reverse direction if `both` is set. */
export interface LinkPair {
  readonly from: string;
  readonly to: string;
  readonly both: boolean;
}

export interface LinkChangeResult {
  /** Peers that applied the change. */
  readonly at: string[];
  readonly unreachable: UnreachablePeer[];
  /** The first rejection from a node, if any. */
  readonly refused: Problem | undefined;
}

export interface LinkList {
  readonly links: readonly MergedRule[];
  readonly unreachable: readonly UnreachablePeer[];
}

type PeerResult<T> = CallOutcome<T> & { readonly id: string };

export class LinkControl {
  readonly #options: LinkControlOptions;
  /** Connections that bypass fault injection. */
  readonly #directPool: ClientPool;

  constructor(options: LinkControlOptions) {
    this.#options = options;
    const { credentials } = options;
    this.#directPool = new ClientPool({ maxPeers: MAX_LINK_PEERS, credentials });
  }

  /**
   * Applies a rule at both ends of its link, the remote end first.
   * @throws InvalidLinkRule if a value is out of range
   * @throws UnknownPeer
   */
  async set(rule: LinkRule, both: boolean): Promise<LinkChangeResult> {
    checkLinkRule(rule);
    this.#checkKnown("from", rule.from);
    this.#checkKnown("to", rule.to);
    const ends = endsOf(rule);
    const request = { rule: wireRule(rule), both, hereOnly: true };
    const results = await this.#callPeers(ends, stubOf("setLink"), request);
    if (!ends.includes(this.#options.self)) return summarizeResults(results);
    this.setLocal(rule, both);
    return summarizeResults(results, this.#options.self);
  }

  /**
   * Applies a rule in this process only.
   * @throws InvalidLinkRule if the rule is invalid or this peer is not an end of the link
   */
  setLocal(rule: LinkRule, both: boolean): void {
    const { self, table } = this.#options;
    checkLinkRule(rule);
    if (rule.from !== self && rule.to !== self) {
      throw new InvalidLinkRule(
        "from",
        `the request is for ${self} only, which is not an end of the link`,
      );
    }
    table.set(rule);
    if (both) table.set({ ...rule, from: rule.to, to: rule.from });
  }

  /** Heals one link, or all, at every peer that may have a rule for it. */
  async heal(pair?: LinkPair): Promise<LinkChangeResult> {
    const { self, nodes } = this.#options;
    const ends = pair === undefined ? [...nodes().keys(), self] : endsOf(pair);
    const request = { from: "", to: "", both: false, ...pair, hereOnly: true };
    const results = await this.#callPeers(ends, stubOf("healLinks"), request);
    this.healLocal(pair);
    return summarizeResults(results, ends.includes(self) ? self : undefined);
  }

  /** Removes the rules of one pair, or all rules, in this process. */
  healLocal(pair?: LinkPair): void {
    const { table } = this.#options;
    table.heal(pair);
    if (pair?.both === true) table.heal({ from: pair.to, to: pair.from });
  }

  /** The active rules in this process. */
  localRules(): ActiveLinkRule[] {
    return this.#options.table.rules().map(wireActiveRule);
  }

  /** Every rule in the mesh, and which peers have it. */
  async list(): Promise<LinkList> {
    const { self, nodes } = this.#options;
    const ids = [...nodes().keys()];
    const results = await this.#callPeers(ids, stubOf("listLinks"), {});
    const rules = results
      .filter((result) => result.kind === "answered")
      .map(({ id, response }) => ({ id, links: response.links }));
    const links = mergedRules([...rules, { id: self, links: this.localRules() }]);
    return { links, unreachable: summarizeResults(results).unreachable };
  }

  /** Closes its own connections. Rules stay active. */
  close(): void {
    this.#directPool.close();
  }

  /** A rule for an unknown peer would be stored but have no effect. */
  #checkKnown(field: "from" | "to", peer: string): void {
    const { self, nodes } = this.#options;
    if (peer === self || peer === REDIS_PEER) return;
    if (peer === GATEWAY_PEER) {
      const remedy =
        "only a gateway can impair its own links: use PUT /chaos/links on that gateway";
      throw new InvalidLinkRule(field, remedy);
    }
    const known = [...nodes().keys()].sort();
    if (!known.includes(peer)) {
      throw new UnknownPeer(field, `there is no node ${peer}; known nodes: ${known.join(", ")}`);
    }
  }

  /** Calls each of these nodes except this one. One failure does not affect the other calls. */
  #callPeers<Request, Response>(
    ids: readonly string[],
    stub: PeerStub<Request, Response>,
    request: Request,
  ): Promise<PeerResult<Response>[]> {
    const others = ids.filter((id) => id !== this.#options.self && id !== GATEWAY_PEER);
    const limits = { connectMs: LINK_CONNECT_TIMEOUT_MS, timeoutMs: LINK_CALL_TIMEOUT_MS };
    const callPeer = async (id: string): Promise<PeerResult<Response>> => {
      const address = this.#options.nodes().get(id);
      if (address === undefined) {
        return { id, kind: "not-done", problem: undefined, error: "its address is not known" };
      }
      const node = { peer: this.#directPool.clientsFor(address), address };
      return { id, ...(await tryPeer(node, stub, request, limits)) };
    };
    return Promise.all(others.map(callPeer));
  }
}

/** The peers that open connections on a link. A gateway receives none, and Redis opens none. */
function endsOf({ from, to }: Pick<LinkRule, "from" | "to">): readonly string[] {
  const ends = [from, to];
  return ends.includes(GATEWAY_PEER) ? [GATEWAY_PEER] : ends.filter((peer) => peer !== REDIS_PEER);
}

function summarizeResults(
  results: readonly PeerResult<unknown>[],
  self?: string,
): LinkChangeResult {
  const appliedBy: string[] = self === undefined ? [] : [self];
  const unreachable: UnreachablePeer[] = [];
  let rejection: Problem | undefined;
  for (const result of results) {
    if (result.kind === "answered") appliedBy.push(result.id);
    else {
      unreachable.push({ id: result.id, reason: reasonOf(result.error) });
      if (result.kind !== "lost") rejection ??= result.problem;
    }
  }
  return { at: appliedBy.sort(), unreachable, refused: rejection };
}
