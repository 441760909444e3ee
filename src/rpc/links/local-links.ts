// The links of one node or gateway, for the code that opens its connections.
import { type ChannelCredentials, credentials } from "@grpc/grpc-js";
import { REDIS_PEER } from "./link-rule.js";
import type { LinkTable } from "./link-table.js";
import { type LinkEnds, asSocket, LinkedSocket } from "./linked-socket.js";
import { redisConnector, type RedisConnectorClass } from "./redis-connector.js";
import { LinkGate } from "./link-gate.js";
import { ConnectorCredentials } from "../../security/tls/grpc-credentials.js";

/** Maximum remembered addresses. Nodes that move leave stale ones behind. */
const MAX_CACHED_NAMES = 1_024;

/**
 * "messages" is Raft traffic, in which whole messages are dropped or duplicated. "calls" is all other traffic,
 * which TCP would retransmit.
 */
export type Traffic = "messages" | "calls";

export class LocalLinks {
  /** Remembers the peer at each address after the registry forgets it. */
  readonly #names = new Map<string, string>();

  constructor(
    readonly table: LinkTable,
    readonly self: string,
  ) {}

  /**
   * Returns credentials for channels that go through the links. Credentials are the only grpc-js hook that can
   * supply a socket.
   * @param nameOf returns the peer at an address, if currently known
   */
  credentials(
    traffic: Traffic,
    nameOf: (address: string) => string | undefined,
    inner: ChannelCredentials = credentials.createInsecure(),
  ): ChannelCredentials {
    return new ConnectorCredentials(inner._isSecure(), (target, ...rest) => {
      const connector = inner._createSecureConnector(target, ...rest);
      const ends = (): LinkEnds => this.#endsTo(this.#nameOf(target.path, nameOf), traffic);
      let abortHandshake: (() => void) | undefined;
      let destroyed = false;
      return {
        // Runs before the TCP connect. On a cut link, the connection is neither made nor refused.
        waitForReady: async () => {
          await new Promise<void>((resolve, reject) => {
            abortHandshake = () => reject(new Error("the channel was closed"));
            handshake(ends(), resolve);
          });
          await connector.waitForReady();
        },
        connect: (raw) => {
          if (destroyed) return Promise.reject(new Error("the channel was closed"));
          return connector.connect(asSocket(LinkedSocket.wrap(raw, ends())));
        },
        getCallCredentials: () => connector.getCallCredentials(),
        destroy: () => {
          destroyed = true;
          abortHandshake?.();
          connector.destroy();
        },
      };
    });
  }

  /** Returns the ioredis connector class whose connections go through the link to Redis. */
  redisConnector(): RedisConnectorClass {
    return redisConnector(this.#endsTo(REDIS_PEER, "calls"));
  }

  /** Whether traffic to a peer is impaired. */
  isImpaired(to: string): boolean {
    return !this.table.direction(this.self, to).isUnimpaired;
  }

  /** Applies loss and duplication to messages for a peer. Returns the same array if the rule has neither. */
  applyLossAndDuplication<T>(to: string, messages: readonly T[]): readonly T[] {
    return this.table.direction(this.self, to).applyLossAndDuplication(messages);
  }

  #endsTo(peer: string, traffic: Traffic): LinkEnds {
    return {
      outbound: this.table.direction(this.self, peer),
      inbound: this.table.direction(peer, this.self),
      retransmits: traffic === "calls",
    };
  }

  #nameOf(address: string, nameOf: (address: string) => string | undefined): string {
    const name = nameOf(address);
    if (name === undefined) return this.#names.get(address) ?? address;
    if (this.#names.size < MAX_CACHED_NAMES) this.#names.set(address, name);
    return name;
  }
}

function handshake({ outbound, inbound, retransmits }: LinkEnds, onConnected: () => void): void {
  const inboundGate = new LinkGate(inbound, retransmits);
  new LinkGate(outbound, retransmits).send(0, () => inboundGate.send(0, onConnected));
}
