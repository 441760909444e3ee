// Injects link faults into gRPC. Channels with these credentials connect through the link to their target peer.
// Credentials are the only grpc-js hook that can supply a socket.
import { ChannelCredentials } from "@grpc/grpc-js";
import { asSocket, LinkedSocket, type LinkEnds } from "./linked-socket.js";
import { LinkGate } from "./link-gate.js";

type ConnectorArguments = Parameters<ChannelCredentials["_createSecureConnector"]>;
type Connector = ReturnType<ChannelCredentials["_createSecureConnector"]>;

export class LinkCredentials extends ChannelCredentials {
  readonly #inner: ChannelCredentials;
  readonly #endsTo: (address: string) => LinkEnds;
  /** @param endsTo returns the link to the peer at host:port */
  constructor(inner: ChannelCredentials, endsTo: (address: string) => LinkEnds) {
    super();
    this.#inner = inner;
    this.#endsTo = endsTo;
  }

  override _isSecure(): boolean {
    return this.#inner._isSecure();
  }

  /** Channels may share a connection only if they use the same links. */
  override _equals(other: ChannelCredentials): boolean {
    return this === other;
  }

  override _createSecureConnector(...[target, ...rest]: ConnectorArguments): Connector {
    const inner = this.#inner._createSecureConnector(target, ...rest);
    const endsTo = (): LinkEnds => this.#endsTo(target.path);
    let abortHandshake: (() => void) | undefined;
    let destroyed = false;
    return {
      // Runs before the TCP connect. On a cut link, the connection is neither made nor refused.
      waitForReady: async () => {
        await new Promise<void>((resolve, reject) => {
          abortHandshake = () => reject(new Error("the channel was closed"));
          handshake(endsTo(), resolve);
        });
        await inner.waitForReady();
      },
      connect: (raw) => {
        if (destroyed) return Promise.reject(new Error("the channel was closed"));
        return inner.connect(asSocket(LinkedSocket.wrap(raw, endsTo())));
      },
      getCallCredentials: () => inner.getCallCredentials(),
      destroy: () => {
        destroyed = true;
        abortHandshake?.();
        inner.destroy();
      },
    };
  }
}

function handshake({ outbound, inbound, retransmits }: LinkEnds, onConnected: () => void): void {
  const inboundGate = new LinkGate(inbound, retransmits);
  new LinkGate(outbound, retransmits).send(0, () => inboundGate.send(0, onConnected));
}
