// Authenticates and authorizes every gRPC call before a handler sees it. The caller is identified by its token
// or by the connection's certificate. The check also covers services that are added later.
import { X509Certificate } from "node:crypto";
import type { ServerHttp2Session } from "node:http2";
import {
  type Metadata,
  ServerInterceptingCall,
  type ServerInterceptor,
  status,
} from "@grpc/grpc-js";
import { QueueError } from "../../../contract/errors.js";
import type { CarriedResponse } from "../../../rpc/transport/call-stream.js";
import { CALLER_KEY, claimedSender, isOfMesh } from "../../../rpc/transport/caller-identity.js";
import { problemFrom, statusOf } from "../../../rpc/transport/status.js";
import { type AuditLog, isAudited } from "../../../security/access/audit-log.js";
import {
  bearerIn,
  callerBy,
  mayNameCallers,
  parseCaller,
} from "../../../security/access/callers.js";
import { callerAt } from "../../../security/access/connection.js";
import type { Reach } from "../../../security/access/grants.js";
import { GRPC_RIGHTS } from "../../../security/access/grpc-calls.js";
import type { KnownTokens } from "../../../security/access/known-tokens.js";
import {
  type AccessRejection,
  ANYBODY,
  type GrantedPrincipal,
  nameOf,
  type Principal,
  reachBy,
  rejectionOf,
  principalOf,
} from "../../../security/access/principal.js";
import type { CallRates } from "../../../security/access/rate-limits.js";
import { StandingCalls } from "../../../security/access/standing-calls.js";
import { markReach } from "./caller-reach.js";
import { CARRIED_PATHS, carriedStatus } from "./carried-calls.js";

/** The node named in the caller's certificate. Set here, and never accepted from the caller. */
const CERTIFIED_NODE_KEY = "taskmesh-certified-node";

const NONE: Reach = new Set();

export interface CallGateOptions {
  /** The name of this node's mesh. */
  readonly mesh: string;
  /** Whether TLS is on, so that callers have certificates. */
  readonly certified: boolean;
  /** Undefined if tokens are not configured. */
  readonly tokens: KnownTokens | undefined;
  readonly rates: CallRates;
  /** Whether task data and results require the operate role. */
  readonly hidesPayloads: boolean;
  /** Records who changed what. */
  readonly audit: AuditLog | undefined;
}

/** An interceptor that rejects unauthorized calls to any service. */
export function gateOfCalls(options: CallGateOptions): ServerInterceptor {
  const { mesh, certified, tokens, rates, audit, hidesPayloads } = options;
  const certifiedOf = certified ? certifiedSenders(mesh) : () => ANYBODY;
  const standing = tokens && new StandingCalls(tokens);
  return ({ path }, call) => {
    // Methods that are not in the table are restricted to nodes.
    const right = GRPC_RIGHTS.get(path) ?? "mesh";
    const isWrittenDown = audit !== undefined && isAudited(right);
    // Rate limits and the audit log apply to each call that a stream carries.
    const carriedPath = CARRIED_PATHS.get(path);
    let messages = 0;
    let takeRate = (): number => 0;
    const writeAudit = (outcome: string): void => {
      if (who === undefined) return;
      const name = (carriedPath ?? path).slice(1);
      audit?.write({ who, call: name, target, from: call.getPeer(), outcome });
    };
    let who: string | undefined;
    let target = "";
    let leave: (() => void) | undefined;
    const admit = (metadata: Metadata): QueueError | undefined => {
      const shown = textIn(metadata, "authorization");
      const identify = (address?: () => string): Principal =>
        callerBy(certifiedOf(call), shown, tokens, address);
      const sender = identify(() => addressOf(call));
      // A gateway audits the calls that it forwards, with its own caller's address.
      if (isWrittenDown && !isHandedOn(metadata, sender)) who = nameOf(sender);
      const named = callerNamedIn(metadata, sender);
      if (named !== undefined && "code" in named) return new QueueError(named.code, named.message);
      const caller = named ?? sender;
      const refusal = rejectionOf(caller, right) ?? impostureIn(metadata, sender);
      if (refusal !== undefined) {
        // Close the session: the client's CA may become trusted soon, which only a new handshake detects.
        if (sender.kind === "stranger" && tokens === undefined) sessionOf(call)?.close();
        const { code, message, retryAfterMs } = refusal;
        return new QueueError(code, message, { retryAfterMs });
      }
      takeRate = () => rates.take(sender);
      const retryAfterMs = takeRate();
      if (retryAfterMs > 0) return tooMany(retryAfterMs);
      // No handler needs the token.
      metadata.remove("authorization");
      markCertified(metadata, sender);
      const queues = reachBy(caller, right) ?? NONE;
      // A submission's key may match another caller's task, which is then returned.
      const opening = hidesPayloads ? "operate" : right === "submit" ? "read" : undefined;
      const payloads = opening === undefined ? "all" : (reachBy(caller, opening) ?? NONE);
      markReach(metadata, { queues, payloads });
      if (standing !== undefined && sender.kind === "granted") {
        const isLetIn = (): boolean => rejectionOf(identify(), right) === undefined;
        leave = standing.add(isLetIn, () => refuse(gate, ended()));
      }
      return undefined;
    };
    const gate = new ServerInterceptingCall(call, {
      start: (next) =>
        next({
          // Fires whenever a call ends, not only on cancellation.
          onCancel: () => leave?.(),
          onReceiveMetadata: (metadata, goOn) => {
            const decide = (): void => {
              const refusal = admit(metadata);
              if (refusal === undefined) goOn(metadata);
              else refuse(gate, refusal);
            };
            const judging = tokens?.judge(bearerIn(textIn(metadata, "authorization")));
            if (judging === undefined) decide();
            else void judging.then(decide);
          },
          onReceiveMessage: (message: object, goOn) => {
            if (who !== undefined) target ||= targetOf(message);
            messages += 1;
            // The first call was charged when the stream was opened.
            const retryAfterMs = carriedPath !== undefined && messages > 1 ? takeRate() : 0;
            goOn(retryAfterMs > 0 ? { ...message, rejection: tooMany(retryAfterMs) } : message);
          },
        }),
      sendMessage: (message: unknown, next) => {
        if (carriedPath !== undefined) {
          const code = carriedStatus(message as CarriedResponse<unknown>);
          if (code !== undefined) writeAudit(code);
        }
        next(message);
      },
      sendStatus: (answer, next) => {
        if (carriedPath === undefined || answer.code !== status.OK) writeAudit(status[answer.code]);
        next(answer);
      },
    });
    return gate;
  };
}

function refuse(call: Pick<InterceptedCall, "sendStatus">, refusal: QueueError): void {
  call.sendStatus(statusOf(problemFrom(refusal)));
}

/** The peer's address without its port. */
function addressOf(call: Pick<InterceptedCall, "getPeer">): string {
  return call.getPeer().replace(/:\d+$/, "");
}

function tooMany(retryAfterMs: number): QueueError {
  const message = "rate limit exceeded: too many calls per second";
  return new QueueError("rate_limited", message, { retryAfterMs });
}

function ended(): QueueError {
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
function callerNamedIn(
  metadata: Metadata,
  sender: Principal,
): GrantedPrincipal | AccessRejection | undefined {
  const named = textIn(metadata, CALLER_KEY);
  if (named === undefined) return undefined;
  // An unauthenticated sender gets the authentication error first.
  if (sender.kind === "stranger") return undefined;
  if (!mayNameCallers(sender)) {
    return {
      code: "forbidden",
      message: "only a gateway of the mesh may forward a caller's identity",
    };
  }
  const unreadable = "the caller identity forwarded by the gateway is malformed";
  return parseCaller(named) ?? { code: "forbidden", message: unreadable };
}

/** Without authentication, a gateway is recognized by its metadata. */
function isHandedOn(metadata: Metadata, sender: Principal): boolean {
  return sender.kind === "anybody" ? isOfMesh(metadata) : mayNameCallers(sender);
}

function textIn(metadata: Metadata, key: string): string | undefined {
  const values = metadata.get(key);
  return values.length === 0 ? undefined : values.join(",");
}

function markCertified(metadata: Metadata, principal: Principal): void {
  metadata.remove(CERTIFIED_NODE_KEY);
  if (principal.kind !== "certified" || principal.identity.role !== "node") return;
  metadata.set(CERTIFIED_NODE_KEY, principal.identity.name);
}

/** A caller that claims to be a member must have that member's certificate. */
function impostureIn(metadata: Metadata, principal: Principal): AccessRejection | undefined {
  const claimed = claimedSender(metadata);
  if (claimed === undefined || principal.kind !== "certified") return undefined;
  const { role, name } = principal.identity;
  if (role === "node" && name === claimed) return undefined;
  const message = `the certificate belongs to ${role} ${name}, but the caller claims to be node ${claimed}`;
  return { code: "forbidden", message };
}

/** The ID or name that a request refers to. */
function targetOf(message: unknown): string {
  if (typeof message !== "object" || message === null) return "";
  const fields = ["id", "name", "to"].map((key): unknown => Reflect.get(message, key));
  return fields.find((value): value is string => typeof value === "string" && value !== "") ?? "";
}


export type InterceptedCall = Parameters<ServerInterceptor>[1];

/**
 * Returns a function that identifies the sender of a call by its connection's certificate.
 * @param mesh the name of this node's mesh
 */
function certifiedSenders(mesh: string): (call: InterceptedCall) => Principal {
  // Cached per connection, because parsing a certificate takes 70 µs.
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
function principalIn(
  { sslPeerCertificate }: ReturnType<InterceptedCall["getAuthContext"]>,
  mesh: string,
): Principal {
  const shown = sslPeerCertificate && new X509Certificate(sslPeerCertificate.raw);
  return principalOf(shown, mesh);
}
