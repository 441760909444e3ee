// The gate of a node that asks who calls: before any handler sees a call it is established who sent it, by its
// token or by the certificate of the connection, and whether that may call the method. What is served later is
// behind it, too.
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

/** Set here and never taken from outside: the node whose certificate the caller has. */
const CERTIFIED_NODE_KEY = "taskmesh-certified-node";

const NONE: Reach = new Set();

export interface CallGateOptions {
  /** That this node is of. */
  readonly mesh: string;
  /** Whether callers have certificates: there is TLS. */
  readonly certified: boolean;
  /** Where callers have tokens. */
  readonly tokens: KnownTokens | undefined;
  readonly rates: CallRates;
  /** Whether only who may operate sees what tasks are given, and what comes of them. */
  readonly hidesPayloads: boolean;
  /** Where is written down who has changed what. */
  readonly audit: AuditLog | undefined;
}

/** Refuses what its caller may not do, whatever the service. */
export function gateOfCalls(options: CallGateOptions): ServerInterceptor {
  const { mesh, certified, tokens, rates, audit, hidesPayloads } = options;
  const certifiedOf = certified ? certifiedSenders(mesh) : () => ANYBODY;
  const standing = tokens && new StandingCalls(tokens);
  return ({ path }, call) => {
    // What the table does not know is for nobody but nodes.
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
      // What a gateway hands on is written down there, with the address of its caller.
      if (isWrittenDown && !isHandedOn(metadata, sender)) who = nameOf(sender);
      const named = callerNamedIn(metadata, sender);
      if (named !== undefined && "code" in named) return new QueueError(named.code, named.message);
      const caller = named ?? sender;
      const refusal = rejectionOf(caller, right) ?? impostureIn(metadata, sender);
      if (refusal !== undefined) {
        // His CA may be trusted a moment later, which only another connection finds out.
        if (sender.kind === "stranger" && tokens === undefined) sessionOf(call)?.close();
        const { code, message, retryAfterMs } = refusal;
        return new QueueError(code, message, { retryAfterMs });
      }
      takeRate = () => rates.take(sender);
      const retryAfterMs = takeRate();
      if (retryAfterMs > 0) return tooMany(retryAfterMs);
      // Nothing behind the gate has a use for it.
      metadata.remove("authorization");
      markCertified(metadata, sender);
      const queues = reachBy(caller, right) ?? NONE;
      // By its key a submission may be answered with a task of somebody else's.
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
          // Comes after every end of a call.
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
            // Opening the stream has paid for its first call.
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

/** Without its port. */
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
 * Holds a node to its name: under TLS it speaks for the one in its certificate alone.
 * @param metadata of its call
 * @param nodeIds as whom it speaks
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

/** Whose call it is that somebody hands on; undefined where it is his own. */
function callerNamedIn(
  metadata: Metadata,
  sender: Principal,
): GrantedPrincipal | AccessRejection | undefined {
  const named = textIn(metadata, CALLER_KEY);
  if (named === undefined) return undefined;
  // Who has proven nothing is told that first.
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

/** Where nobody has to prove anything, a gateway is known by its manners. */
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

/** Whoever introduces himself as a member must be that member. */
function impostureIn(metadata: Metadata, principal: Principal): AccessRejection | undefined {
  const claimed = claimedSender(metadata);
  if (claimed === undefined || principal.kind !== "certified") return undefined;
  const { role, name } = principal.identity;
  if (role === "node" && name === claimed) return undefined;
  const message = `the certificate belongs to ${role} ${name}, but the caller claims to be node ${claimed}`;
  return { code: "forbidden", message };
}

/** What a request is about: its id, or its name. */
function targetOf(message: unknown): string {
  if (typeof message !== "object" || message === null) return "";
  const fields = ["id", "name", "to"].map((key): unknown => Reflect.get(message, key));
  return fields.find((value): value is string => typeof value === "string" && value !== "") ?? "";
}

// Whom the connection of a call stands for, by its certificate.

export type InterceptedCall = Parameters<ServerInterceptor>[1];

/** @param mesh that is called */
function certifiedSenders(mesh: string): (call: InterceptedCall) => Principal {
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
function sessionOf(call: object): ServerHttp2Session | undefined {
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
