// Identifies the peer of a TLS connection that was accepted regardless of its certificate.
import { TLSSocket } from "node:tls";
import { type Principal, principalOf } from "./principal.js";

/** @param mesh name of the mesh being called */
export function callerAt(socket: unknown, mesh: string): Principal {
  if (!(socket instanceof TLSSocket)) return principalOf(undefined, mesh);
  const shown = socket.getPeerX509Certificate();
  if (socket.authorized) return principalOf(shown, mesh);
  const doubt = shown === undefined ? undefined : String(socket.authorizationError);
  return principalOf(undefined, mesh, doubt);
}
