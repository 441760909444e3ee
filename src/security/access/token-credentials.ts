// Attaches a token to outgoing gRPC calls, over TLS or a plaintext loopback connection.
import { CallCredentials, type ChannelCredentials, credentials, Metadata } from "@grpc/grpc-js";
import { isLoopback } from "../../contract/input/host-port.js";
import { TOKEN_WITHOUT_TLS } from "../tls/error-codes.js";
import { ConnectorCredentials } from "../tls/grpc-credentials.js";

export interface TokenOptions {
  /** Evaluated for each call. If it returns undefined, no token is sent. */
  readonly token: () => string | undefined;
  /** Allows sending the token to other machines without TLS, although it can be intercepted. Default: false. */
  readonly insecure?: boolean | undefined;
}

/** @param inner default: no TLS */
export function withToken(
  inner: ChannelCredentials | undefined,
  { token, insecure = false }: TokenOptions,
): ChannelCredentials {
  const channel = inner ?? credentials.createInsecure();
  const maySendToRemote = insecure || channel._isSecure();
  const bearer = CallCredentials.createFromMetadataGenerator((_options, done) => {
    const metadata = new Metadata();
    const currentToken = token();
    if (currentToken !== undefined) metadata.set("authorization", `Bearer ${currentToken}`);
    done(null, metadata);
  });
  return new ConnectorCredentials(channel._isSecure(), (target, options, calls) => {
    const combined = calls === undefined ? bearer : bearer.compose(calls);
    const connector = channel._createSecureConnector(target, options, combined);
    return {
      waitForReady: () => connector.waitForReady(),
      getCallCredentials: () => connector.getCallCredentials(),
      destroy: () => connector.destroy(),
      connect: (socket) => {
        const { remoteAddress = "" } = socket;
        if (maySendToRemote || isLoopback(remoteAddress)) return connector.connect(socket);
        socket.destroy();
        const error = new Error(`cannot send a token to ${remoteAddress} without TLS`);
        return Promise.reject(Object.assign(error, { code: TOKEN_WITHOUT_TLS }));
      },
    };
  });
}
