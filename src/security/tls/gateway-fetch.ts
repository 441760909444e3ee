// A `fetch` for a TLS gateway. It presents any client certificate, and verifies the gateway by its mesh
// identity or, like a browser, by its host name.
import { X509Certificate } from "node:crypto";
import { checkServerIdentity, createSecureContext, type PeerCertificate } from "node:tls";
import { lookUpRemembered } from "../../platform/network/host-addresses.js";
import type { ClientCertificates } from "./application-tls.js";
import { describeIdentity, identityOf } from "./identity.js";
import { WRONG_IDENTITY } from "./error-codes.js";

export type Fetch = typeof fetch;

/**
 * @param current returns the current certificates. Connections are reopened when they change.
 * @param mesh the gateway's mesh name
 */
export async function gatewayFetch(
  current: () => ClientCertificates,
  mesh: string,
): Promise<Fetch> {
  // The built-in fetch accepts no certificates, so use undici, its standalone version.
  const { Agent, fetch: send } = await import("undici");
  const check = (host: string, peerCertificate: PeerCertificate): Error | undefined => {
    const identity = identityOf(new X509Certificate(peerCertificate.raw));
    const isGateway = identity?.role === "gateway" && identity.mesh === mesh;
    if (isGateway) return undefined;
    // Meshes can share a CA and a host. A gateway checks a client certificate's mesh, but would keep a token.
    if (identity !== undefined && identity.mesh !== mesh && current().certificate === undefined) {
      const message = `the certificate belongs to ${describeIdentity(identity)}, not to mesh ${mesh}`;
      return Object.assign(new Error(message), { code: WRONG_IDENTITY });
    }
    return checkServerIdentity(host, peerCertificate);
  };
  const createAgent = (certificates: ClientCertificates) => {
    const connect = {
      secureContext: contextOf(certificates),
      checkServerIdentity: check,
      lookup: lookUpRemembered,
    };
    return { fingerprint: certificates.fingerprint, dispatcher: new Agent({ connect }) };
  };
  let agent = createAgent(current());
  const fetchOverTls = (url: string, init: object = {}) => {
    const certificates = current();
    if (certificates.fingerprint !== agent.fingerprint) {
      // Requests in flight finish first.
      void agent.dispatcher.close();
      agent = createAgent(certificates);
    }
    return send(url, { ...init, dispatcher: agent.dispatcher });
  };
  return fetchOverTls as unknown as Fetch;
}

/** Adds the mesh CA to the default CAs of Node.js. Passing all of them as the `ca` option would take 200 ms. */
function contextOf({ ca, certificate: cert, key }: ClientCertificates) {
  const secureContext = createSecureContext({ cert, key });
  const { context } = secureContext as { readonly context: { addCACert(pem: Buffer): void } };
  context.addCACert(ca);
  return secureContext;
}
