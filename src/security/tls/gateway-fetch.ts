// `fetch` for a gateway under TLS: it shows the own certificate, and takes the gateway's by the mesh that it
// names, or by its host name as browsers do.
import { X509Certificate } from "node:crypto";
import { checkServerIdentity, createSecureContext, type PeerCertificate } from "node:tls";
import type { Certificates } from "./certificate-files.js";
import { identityOf } from "./identity.js";

export type Fetch = typeof fetch;

/**
 * @param current certificates as they are now; connections are made anew where they have changed
 * @param mesh of the gateway, by its name
 */
export async function gatewayFetch(current: () => Certificates, mesh: string): Promise<Fetch> {
  // Node.js's own fetch takes no certificates; this is the same one, apart.
  const { Agent, fetch: send } = await import("undici");
  const check = (host: string, shown: PeerCertificate): Error | undefined => {
    const identity = identityOf(new X509Certificate(shown.raw));
    const isGateway = identity?.role === "gateway" && identity.mesh === mesh;
    return isGateway ? undefined : checkServerIdentity(host, shown);
  };
  const open = (certificates: Certificates) => {
    const connect = { secureContext: contextOf(certificates), checkServerIdentity: check };
    return { fingerprint: certificates.fingerprint, dispatcher: new Agent({ connect }) };
  };
  let opened = open(current());
  const secured = (url: string, init: object = {}) => {
    const certificates = current();
    if (certificates.fingerprint !== opened.fingerprint) {
      // What is under way on it is finished first.
      void opened.dispatcher.close();
      opened = open(certificates);
    }
    return send(url, { ...init, dispatcher: opened.dispatcher });
  };
  return secured as unknown as Fetch;
}

/** Trusts the CAs that Node.js knows as well: as the option `ca` they would take 200 ms to be read. */
function contextOf({ ca, certificate: cert, key }: Certificates) {
  const secured = createSecureContext({ cert, key });
  const { context } = secured as { readonly context: { addCACert(pem: Buffer): void } };
  context.addCACert(ca);
  return secured;
}
