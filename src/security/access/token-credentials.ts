// Attaches a token to outgoing gRPC calls.
import {
  CallCredentials,
  ChannelCredentials,
  credentials as grpcCredentials,
  Metadata,
} from "@grpc/grpc-js";
import { isLoopback } from "../../contract/input/host-port.js";

// Credentials of gRPC channels whose calls bring a token along, with TLS or, on this machine, without.

type ConnectorArguments = Parameters<ChannelCredentials["_createSecureConnector"]>;
type Connector = ReturnType<ChannelCredentials["_createSecureConnector"]>;

export interface TokenOptions {
  /** Asked with each call; undefined: the call brings none. */
  readonly token: () => string | undefined;
  /** Lets the token be sent to other machines without TLS, where everybody on the way can read it. Default: no. */
  readonly insecure?: boolean | undefined;
}

/** @param inner default: no TLS */
export function withToken(
  inner: ChannelCredentials | undefined,
  options: TokenOptions,
): ChannelCredentials {
  return new TokenChannelCredentials(inner ?? grpcCredentials.createInsecure(), options);
}

class TokenChannelCredentials extends ChannelCredentials {
  readonly #inner: ChannelCredentials;
  readonly #calls: CallCredentials;
  readonly #maySendPlain: boolean;

  constructor(inner: ChannelCredentials, { token, insecure = false }: TokenOptions) {
    super();
    this.#inner = inner;
    this.#maySendPlain = insecure || inner._isSecure();
    this.#calls = CallCredentials.createFromMetadataGenerator((_options, done) => {
      const metadata = new Metadata();
      const shown = token();
      if (shown !== undefined) metadata.set("authorization", `Bearer ${shown}`);
      done(null, metadata);
    });
  }

  override _isSecure(): boolean {
    return this.#inner._isSecure();
  }

  override _equals(other: ChannelCredentials): boolean {
    return this === other;
  }

  override _createSecureConnector(...[target, options, calls]: ConnectorArguments): Connector {
    const all = calls === undefined ? this.#calls : this.#calls.compose(calls);
    const connector = this.#inner._createSecureConnector(target, options, all);
    return {
      waitForReady: () => connector.waitForReady(),
      getCallCredentials: () => connector.getCallCredentials(),
      destroy: () => connector.destroy(),
      connect: (socket) => {
        const { remoteAddress = "" } = socket;
        if (this.#maySendPlain || isLoopback(remoteAddress)) return connector.connect(socket);
        socket.destroy();
        return Promise.reject(new Error(`cannot send a token to ${remoteAddress} without TLS`));
      },
    };
  }
}
