// Whom the connection of a call stands for, by its certificate.
import type { ServerInterceptor } from "@grpc/grpc-js";
import { X509Certificate } from "node:crypto";
import type { ServerHttp2Session } from "node:http2";
import { callerAt } from "../../../security/access/connection.js";
import { type Principal, principalOf } from "../../../security/access/principal.js";

export type InterceptedCall = Parameters<ServerInterceptor>[1];

/** @param mesh that is called */
export function certifiedSenders(mesh: string): (call: InterceptedCall) => Principal {
  // A certificate takes 70 µs to be read, and is the same for all calls of a connection.
  const known = new WeakMap<object, Principal>();
  return (call) => {
    const session = sessionOf(call);
    if (session === undefined) return principalIn(call.getAuthContext(), mesh);
    let principal = known.get(session);
    if (principal === undefined) {
      principal = callerAt(session.socket, mesh);
      known.set(session, principal);
    }
    return principal;
  };
}

/** The HTTP/2 session of a call; grpc-js keeps it to itself, under the interceptors that came before. */
export function sessionOf(call: object): ServerHttp2Session | undefined {
  let inner: unknown = call;
  while (isObject(inner) && "nextCall" in inner) inner = inner.nextCall;
  if (!isObject(inner) || !("stream" in inner) || !isObject(inner.stream)) return undefined;
  const session: unknown = Reflect.get(inner.stream, "session");
  return isObject(session) ? (session as ServerHttp2Session) : undefined;
}

const isObject = (value: unknown): value is object => typeof value === "object" && value !== null;

/** As grpc-js tells it, which is nothing of certificates that do not count. */
function principalIn(
  { sslPeerCertificate }: ReturnType<InterceptedCall["getAuthContext"]>,
  mesh: string,
): Principal {
  const shown = sslPeerCertificate && new X509Certificate(sslPeerCertificate.raw);
  return principalOf(shown, mesh);
}
