// Authenticates and authorizes every gRPC call before a handler sees it. The caller is identified by its token
// or by the connection's certificate. The check also covers services that are added later.
import { X509Certificate } from "node:crypto";
import type { ServerHttp2Session } from "node:http2";
import { type Metadata, ServerInterceptingCall, type ServerInterceptor } from "@grpc/grpc-js";
import { QueueError } from "../../../contract/errors.js";
import { CALLER_KEY, claimedSender, isMeshCaller } from "../../../rpc/transport/caller-identity.js";
import { problemFrom, statusOf } from "../../../rpc/transport/status.js";
import { type AuditLog, isAudited } from "../../../security/access/audit-log.js";
import {
  bearerTokenOf,
  authenticate,
  mayForwardCalls,
  parseCaller,
} from "../../../security/access/callers.js";
import {
  principalOfSocket,
  type AccessRejection,
  ANYBODY,
  type GrantedPrincipal,
  nameOf,
  type Principal,
  rejectionOf,
  principalOf,
} from "../../../security/access/principal.js";
import type { Right } from "../../../security/access/grants.js";
import { GRPC_RIGHTS } from "../../../security/access/grpc-calls.js";
import { type KnownTokens, LongRunningCalls } from "../../../security/access/known-tokens.js";
import type { CallRateLimiter } from "../../../security/access/rate-limits.js";
import { CallAudit } from "./call-audit.js";
import { scopeOfCall, setCallerScope, updateCallerScope } from "./caller-scope.js";
import { CARRIED_PATHS } from "./carried-calls.js";

/** The node named in the caller's certificate. Set here, and never accepted from the caller. */
const CERTIFIED_NODE_KEY = "taskmesh-certified-node";

export interface CallGateOptions {
  /** The name of this node's mesh. */
  readonly mesh: string;
  /** Whether TLS is on, so that callers have certificates. */
  readonly certified: boolean;
  /** Undefined if tokens are not configured. */
  readonly tokens: KnownTokens | undefined;
  readonly rateLimiter: CallRateLimiter;
  /** Whether task data and results require the operate role. */
  readonly hidesPayloads: boolean;
  /** Records who changed what. */
  readonly audit: AuditLog | undefined;
}

/** An interceptor that rejects unauthorized calls to any service. */
export function createCallGate(options: CallGateOptions): ServerInterceptor {
  const { mesh, certified, tokens, rateLimiter, audit, hidesPayloads } = options;
  const certificatePrincipalOf = certified ? certificateIdentifier(mesh) : () => ANYBODY;
  const openCalls = tokens && new LongRunningCalls(tokens);
  return ({ path }, call) => {
    // Methods that are not in the table are restricted to nodes.
    const right = GRPC_RIGHTS.get(path) ?? "mesh";
    const shouldAudit = audit !== undefined && isAudited(right);
    // Rate limits apply to each call that a stream carries.
    const carriedPath = CARRIED_PATHS.get(path);
    let messageCount = 0;
    let chargeRate = (): number => 0;
    let callAudit: CallAudit | undefined;
    let untrack: (() => void) | undefined;
    const authorize = (metadata: Metadata): QueueError | undefined => {
      const credential = metadataText(metadata, "authorization");
      const identify = (address?: () => string): Principal =>
        authenticate(certificatePrincipalOf(call), credential, tokens, address);
      const sender = identify(() => addressOf(call));
      // A gateway audits the calls that it forwards, with its own caller's address.
      if (shouldAudit && !isFromGateway(metadata, sender, right))
        callAudit = new CallAudit(audit, path, { who: nameOf(sender), from: call.getPeer() });
      const forwardedCaller = forwardedCallerOf(metadata, sender);
      if (forwardedCaller !== undefined && "code" in forwardedCaller)
        return new QueueError(forwardedCaller.code, forwardedCaller.message);
      const caller = forwardedCaller ?? sender;
      const rejection = rejectionOf(caller, right) ?? checkClaimedNode(metadata, sender);
      if (rejection !== undefined) {
        // Close the session: the client's CA may become trusted soon, which only a new handshake detects.
        if (sender.kind === "stranger" && tokens === undefined) sessionOf(call)?.close();
        const { code, message, retryAfterMs } = rejection;
        return new QueueError(code, message, { retryAfterMs });
      }
      chargeRate = () => rateLimiter.tryAcquire(sender);
      const retryAfterMs = chargeRate();
      if (retryAfterMs > 0) return rateLimitError(retryAfterMs);
      // No handler needs the token.
      metadata.remove("authorization");
      markCertified(metadata, sender);
      setCallerScope(metadata, scopeOfCall(caller, right, hidesPayloads));
      if (openCalls !== undefined && sender.kind === "granted") {
        const isStillAuthorized = (): boolean => {
          const current = identify();
          if (rejectionOf(current, right) !== undefined) return false;
          updateCallerScope(
            metadata,
            scopeOfCall(forwardedCaller ?? current, right, hidesPayloads),
          );
          return true;
        };
        untrack = openCalls.add(isStillAuthorized, () => rejectCall(gate, invalidTokenError()));
      }
      return undefined;
    };
    const gate = new ServerInterceptingCall(call, {
      start: (next) =>
        next({
          // Fires whenever a call ends, not only on cancellation.
          onCancel: () => untrack?.(),
          onReceiveMetadata: (metadata, proceed) => {
            const decide = (): void => {
              const rejection = authorize(metadata);
              if (rejection === undefined) proceed(metadata);
              else rejectCall(gate, rejection);
            };
            const credential = metadataText(metadata, "authorization");
            const verification = tokens?.prepare(bearerTokenOf(credential));
            if (verification === undefined) decide();
            else void verification.then(decide);
          },
          onReceiveMessage: (message: object, proceed) => {
            callAudit?.onRequest(message);
            messageCount += 1;
            // The first call was charged when the stream was opened.
            const retryAfterMs = carriedPath !== undefined && messageCount > 1 ? chargeRate() : 0;
            proceed(
              retryAfterMs > 0 ? { ...message, rejection: rateLimitError(retryAfterMs) } : message,
            );
          },
        }),
      sendMessage: (message: unknown, next) => {
        callAudit?.onResponse(message);
        next(message);
      },
      sendStatus: (finalStatus, next) => {
        callAudit?.onStatus(finalStatus.code);
        next(finalStatus);
      },
    });
    return gate;
  };
}

function rejectCall(call: Pick<InterceptedCall, "sendStatus">, rejection: QueueError): void {
  call.sendStatus(statusOf(problemFrom(rejection)));
}

/** The peer's address without its port. */
function addressOf(call: Pick<InterceptedCall, "getPeer">): string {
  return call.getPeer().replace(/:\d+$/, "");
}

function rateLimitError(retryAfterMs: number): QueueError {
  const message = "rate limit exceeded: too many calls per second";
  return new QueueError("rate_limited", message, { retryAfterMs });
}

function invalidTokenError(): QueueError {
  return new QueueError("unauthenticated", "the token is no longer valid");
}

/**
 * Under TLS, checks that a node acts only under the name in its certificate.
 * @param metadata of the call
 * @param nodeIds the identities that it claims
 * @throws QueueError "forbidden"
 */
export function requireCertifiedName(metadata: Metadata, ...nodeIds: readonly string[]): void {
  const [certified] = metadata.get(CERTIFIED_NODE_KEY);
  if (certified === undefined) return;
  const claimed = nodeIds.find((id) => id !== certified);
  if (claimed === undefined) return;
  const reason = `the certificate belongs to node ${String(certified)}, but the caller claims to be ${claimed}`;
  throw new QueueError("forbidden", reason);
}

/** The caller on whose behalf a call is forwarded, or undefined for the sender's own call. */
function forwardedCallerOf(
  metadata: Metadata,
  sender: Principal,
): GrantedPrincipal | AccessRejection | undefined {
  const forwardedCaller = metadataText(metadata, CALLER_KEY);
  if (forwardedCaller === undefined) return undefined;
  // An unauthenticated sender gets the authentication error first.
  if (sender.kind === "stranger") return undefined;
  if (!mayForwardCalls(sender)) {
    return {
      code: "forbidden",
      message: "only a gateway of the mesh may forward a caller's identity",
    };
  }
  const malformedMessage = "the caller identity forwarded by the gateway is malformed";
  return parseCaller(forwardedCaller) ?? { code: "forbidden", message: malformedMessage };
}

/**
 * Without authentication, a gateway is recognized by its metadata. That also distinguishes it from an administrator's
 * command that uses its credentials.
 */
function isFromGateway(metadata: Metadata, sender: Principal, right: Right): boolean {
  if (sender.kind === "anybody") return isMeshCaller(metadata);
  return mayForwardCalls(sender) && (right !== "admin" || isMeshCaller(metadata));
}

function metadataText(metadata: Metadata, key: string): string | undefined {
  const values = metadata.get(key);
  return values.length === 0 ? undefined : values.join(",");
}

function markCertified(metadata: Metadata, principal: Principal): void {
  metadata.remove(CERTIFIED_NODE_KEY);
  if (principal.kind !== "certified" || principal.identity.role !== "node") return;
  metadata.set(CERTIFIED_NODE_KEY, principal.identity.name);
}

/** A caller that claims to be a member must have that member's certificate. */
function checkClaimedNode(metadata: Metadata, principal: Principal): AccessRejection | undefined {
  const claimed = claimedSender(metadata);
  if (claimed === undefined || principal.kind !== "certified") return undefined;
  const { role, name } = principal.identity;
  if (role === "node" && name === claimed) return undefined;
  const message = `the certificate belongs to ${role} ${name}, but the caller claims to be node ${claimed}`;
  return { code: "forbidden", message };
}

export type InterceptedCall = Parameters<ServerInterceptor>[1];

/**
 * Returns a function that identifies the sender of a call by its connection's certificate.
 * @param mesh the name of this node's mesh
 */
function certificateIdentifier(mesh: string): (call: InterceptedCall) => Principal {
  // Cached per connection, because parsing a certificate takes 70 µs.
  const principalBySession = new WeakMap<object, Principal>();
  return (call) => {
    const session = sessionOf(call);
    if (session === undefined) return principalFromAuthContext(call.getAuthContext(), mesh);
    let principal = principalBySession.get(session);
    if (principal === undefined) {
      principal = principalOfSocket(session.socket, mesh);
      principalBySession.set(session, principal);
    }
    return principal;
  };
}

/** The HTTP/2 session of a call. grpc-js keeps it private, beneath the earlier interceptors. */
function sessionOf(call: object): ServerHttp2Session | undefined {
  let inner: unknown = call;
  while (isObject(inner) && "nextCall" in inner) inner = inner.nextCall;
  if (!isObject(inner) || !("stream" in inner) || !isObject(inner.stream)) return undefined;
  const session: unknown = Reflect.get(inner.stream, "session");
  return isObject(session) ? (session as ServerHttp2Session) : undefined;
}

const isObject = (value: unknown): value is object => typeof value === "object" && value !== null;

/** Uses the auth context of grpc-js, which omits untrusted certificates. */
function principalFromAuthContext(
  { sslPeerCertificate }: ReturnType<InterceptedCall["getAuthContext"]>,
  mesh: string,
): Principal {
  const credential = sslPeerCertificate && new X509Certificate(sslPeerCertificate.raw);
  return principalOf(credential, mesh);
}
