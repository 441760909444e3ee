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
  readonly #callCredentials: CallCredentials;
  readonly #maySendToRemote: boolean;

  constructor(inner: ChannelCredentials, { token, insecure = false }: TokenOptions) {
    super();
    this.#inner = inner;
    this.#maySendToRemote = insecure || inner._isSecure();
    this.#callCredentials = CallCredentials.createFromMetadataGenerator((_options, done) => {
      const metadata = new Metadata();
      const currentToken = token();
      if (currentToken !== undefined) metadata.set("authorization", `Bearer ${currentToken}`);
      done(null, metadata);
    });
  }

  override _isSecure(): boolean {
    return this.#inner._isSecure();
  }

  override _equals(other: ChannelCredentials): boolean {
    return this === other;
  }

  override _createSecureConnector(
    ...[target, options, callCredentials]: ConnectorArguments
  ): Connector {
    const combined =
      callCredentials === undefined
        ? this.#callCredentials
        : this.#callCredentials.compose(callCredentials);
    const connector = this.#inner._createSecureConnector(target, options, combined);
    return {
      waitForReady: () => connector.waitForReady(),
      getCallCredentials: () => connector.getCallCredentials(),
      destroy: () => connector.destroy(),
      connect: (socket) => {
        const { remoteAddress = "" } = socket;
        if (this.#maySendToRemote || isLoopback(remoteAddress)) return connector.connect(socket);
        socket.destroy();
        return Promise.reject(new Error(`cannot send a token to ${remoteAddress} without TLS`));
      },
    };
  }
}
