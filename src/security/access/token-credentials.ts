// Attaches a token to outgoing gRPC calls, over TLS or a plaintext loopback connection.
import {
  CallCredentials,
  ChannelCredentials,
  credentials as grpcCredentials,
  Metadata,
} from "@grpc/grpc-js";
import { isLoopback } from "../../contract/input/host-port.js";

type ConnectorArguments = Parameters<ChannelCredentials["_createSecureConnector"]>;
type Connector = ReturnType<ChannelCredentials["_createSecureConnector"]>;

export interface TokenOptions {
  /** Evaluated for each call. If it returns undefined, no token is sent. */
  readonly token: () => string | undefined;
  /** Allows sending the token to other machines without TLS, although it can be intercepted. Default: false. */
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
