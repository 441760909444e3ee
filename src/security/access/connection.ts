// Identifies the peer of a TLS connection that was accepted regardless of its certificate.
import { TLSSocket } from "node:tls";
import { type Principal, principalOf } from "./principal.js";

/** @param mesh name of the mesh being called */
export function principalOfSocket(socket: unknown, mesh: string): Principal {
  if (!(socket instanceof TLSSocket)) return principalOf(undefined, mesh);
  const certificate = socket.getPeerX509Certificate();
  if (socket.authorized) return principalOf(certificate, mesh);
  const verificationError =
    certificate === undefined ? undefined : String(socket.authorizationError);
  return principalOf(undefined, mesh, verificationError);
}
