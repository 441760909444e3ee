// gRPC channel and server credentials that reload certificates. Existing connections keep their old
// certificates, and no connection is rejected during a reload.
import { ChannelCredentials, credentials, ServerCredentials } from "@grpc/grpc-js";
import { X509Certificate } from "node:crypto";
import type { PeerCertificate } from "node:tls";
import type { ClientTls } from "./application-tls.js";
import { secureContextOptions } from "./certificate-files.js";
import type { CertificateWatch } from "./certificate-watch.js";
import { identityOf, describeIdentity, creationHint } from "./identity.js";
import { WRONG_IDENTITY } from "./error-codes.js";

/** Channel option: the ID of the only node accepted as the peer. Default: any node of the mesh. */
export const EXPECTED_NODE = "taskmesh.expected_node";

type CreateConnector = ChannelCredentials["_createSecureConnector"];

/** Credentials that make their own connections. Only channels with the same instance may share one. */
export class ConnectorCredentials extends ChannelCredentials {
  readonly #isSecure: boolean;
  override readonly _createSecureConnector: CreateConnector;

  constructor(isSecure: boolean, createConnector: CreateConnector) {
    super();
    this.#isSecure = isSecure;
    this._createSecureConnector = createConnector;
  }

  override _isSecure(): boolean {
    return this.#isSecure;
  }

  override _equals(other: ChannelCredentials): boolean {
    return this === other;
  }
}

/** Credentials that accept only nodes of the same mesh, regardless of their address. Undefined without TLS. */
export function nodeChannelCredentials(
  certificates: ClientTls | undefined,
): ChannelCredentials | undefined {
  if (certificates === undefined) return undefined;
  return new ConnectorCredentials(true, (target, options, calls) => {
    const expected: unknown = options[EXPECTED_NODE];
    const checkServerIdentity = (_host: string, { raw }: PeerCertificate): Error | undefined =>
      peerIdentityError(raw, certificates.mesh, expected);
    // An IP address is not a valid TLS server name.
    const optionsWithServerName = {
      ...options,
      "grpc.ssl_target_name_override": `node.${certificates.mesh}`,
    };
    const currentConnector = (): ReturnType<CreateConnector> => {
      const tlsCredentials = ChannelCredentials.createFromSecureContext(certificates.context, {
        checkServerIdentity,
      });
      return tlsCredentials._createSecureConnector(target, optionsWithServerName, calls);
    };
    const callCredentials = calls ?? credentials.createEmpty();
    return {
      connect: (socket) => currentConnector().connect(socket),
      waitForReady: () => Promise.resolve(),
      getCallCredentials: () => callCredentials,
      destroy: () => undefined,
    };
  });
}

function peerIdentityError(raw: Buffer, mesh: string, expected: unknown): Error | undefined {
  const identity = identityOf(new X509Certificate(raw));
  const isNode = identity?.mesh === mesh && identity.role === "node";
  if (isNode && (expected === undefined || identity.name === expected)) return undefined;
  const found = identity === undefined ? "an unknown identity" : describeIdentity(identity);
  const expectedDescription = typeof expected === "string" ? `node ${expected}` : "a node";
  const name = typeof expected === "string" ? expected : (identity?.name ?? "<id>");
  const remedy = creationHint({ mesh, role: "node", name });
  const problem = `the peer's certificate belongs to ${found}, not to ${expectedDescription} of mesh ${mesh}`;
  const isOtherMesh = expected === undefined && identity !== undefined && identity.mesh !== mesh;
  const advice = isOtherMesh ? "check the address and the mesh name" : remedy;
  return Object.assign(new Error(`${problem}: ${advice}`), { code: WRONG_IDENTITY });
}

/**
 * Credentials for a node's server. A client without a trusted certificate connects as unauthenticated, and each
 * call is authorized separately.
 */
export class NodeServerCredentials extends ServerCredentials {
  constructor(certificates: CertificateWatch) {
    super(
      { requestCert: true, rejectUnauthorized: false },
      secureContextOptions(certificates.current),
    );
    certificates.onChange(() => {
      this.updateSecureContextOptions(secureContextOptions(certificates.current));
    });
  }

  override _equals(other: ServerCredentials): boolean {
    return this === other;
  }
}
