// The gate of a gateway: before anything else looks at a request it is established who sent it, and whether
// that may make the call. A route that is added later is behind it, too, or the gateway does not start.
import type { FastifyInstance, FastifyRequest } from "fastify";
import { type AuditLog, isAudited } from "../../security/access/audit-log.js";
import type { CallRates } from "../../security/access/rate-limits.js";
import { bearerIn, callerBy } from "../../security/access/callers.js";
import { callerAt } from "../../security/access/connection.js";
import { httpRight } from "../../contract/operations.js";
import type { KnownTokens } from "../../security/access/known-tokens.js";
import { ANYBODY, nameOf, type Principal, rejectionOf } from "../../security/access/principal.js";
import { StandingCalls } from "../../security/access/standing-calls.js";
import { HttpProblem } from "./problem.js";
import { pageOf, type SessionCookie } from "./session-cookie.js";
import { pathPrefix } from "./public-address.js";

const STATUS = { unauthenticated: 401, forbidden: 403, rate_limited: 429 } as const;
const UNSHOWN: Principal = {
  kind: "stranger",
  reason: "this call requires a token, but none was sent",
};

export interface GateOptions {
  /** Name of the mesh. */
  readonly mesh: string;
  /** Whether clients have to show a certificate of it. */
  readonly certified: boolean;
  /** Default: clients need none. */
  readonly tokens?: KnownTokens | undefined;
  /** Default: clients call as often as they like. */
  readonly rates?: CallRates | undefined;
  /** Where is written down who has changed what. Default: nobody does. */
  readonly audit?: AuditLog | undefined;
  readonly cookie: SessionCookie;
}

const callers = new WeakMap<FastifyRequest, Principal>();

/** Who sent a request that the gate has let in. */
export function callerOf(request: FastifyRequest): Principal {
  return callers.get(request) ?? ANYBODY;
}

/** Says who has sent a request, where that is known later. */
export function knowCaller(request: FastifyRequest, caller: Principal): void {
  callers.set(request, caller);
}

/** Refuses what its caller may not do; to be called before any route is added. */
export function gateCalls(app: FastifyInstance, options: GateOptions): void {
  const { tokens, rates, audit } = options;
  const identify = identifying(options);
  const standing = tokens && new StandingCalls(tokens);
  if (audit !== undefined) writeDown(app, audit);
  app.addHook("onRoute", ({ method, url }) => {
    for (const one of [method].flat()) httpRight(one, url);
  });
  app.addHook("onRequest", (request, reply, done) => {
    const { url } = request.routeOptions;
    // There is nothing to be had where there is no route.
    if (request.is404 || url === undefined) {
      done();
      return;
    }
    const right = httpRight(request.method, url);
    const decide = (): void => {
      const principal = identify(request, () => request.ip);
      const refusal = rejectionOf(principal, right);
      callers.set(request, principal);
      if (refusal !== undefined) {
        if (tokens !== undefined) reply.header("www-authenticate", 'Bearer realm="taskmesh"');
        // His CA may be trusted a moment later, which only another connection finds out.
        else if (principal.kind === "stranger") reply.header("connection", "close");
        const { code, message, retryAfterMs } = refusal;
        done(new HttpProblem(STATUS[code], code, message, { retryAfterMs }));
        return;
      }
      const retryAfterMs = right === "public" ? 0 : (rates?.take(principal) ?? 0);
      if (retryAfterMs > 0) {
        const detail = "rate limit exceeded: too many calls per second";
        done(new HttpProblem(429, "rate_limited", detail, { retryAfterMs }));
        return;
      }
      if (standing !== undefined && principal.kind === "granted") {
        const isLetIn = (): boolean => rejectionOf(identify(request), right) === undefined;
        const leave = standing.add(isLetIn, () => reply.raw.destroy());
        reply.raw.once("close", leave);
      }
      done();
    };
    const shown = bearerIn(request.headers.authorization) ?? options.cookie.of(request);
    const judging = tokens?.judge(shown);
    if (judging === undefined) decide();
    else void judging.then(decide);
  });
}

/** Writes down each call that changes something, or was refused to, once it is answered. */
function writeDown(app: FastifyInstance, audit: AuditLog): void {
  app.addHook("onResponse", (request, reply, done) => {
    const { url: route = "" } = request.routeOptions;
    const isLogin = route === "/session" && request.method !== "GET";
    if (isLogin || (route !== "" && isAudited(httpRight(request.method, route)))) {
      const location = reply.getHeader("location");
      audit.write({
        who: nameOf(callerOf(request)),
        call: `${request.method} ${route}`,
        // The query may say more than is to be kept.
        target:
          typeof location === "string"
            ? location.slice(pathPrefix(request).length)
            : (request.url.split("?", 1)[0] ?? ""),
        from: request.ip,
        outcome: String(reply.statusCode),
      });
    }
    done();
  });
}

/** Tells who sends a request: by its token, by the session of its page, or by the certificate of its connection. */
function identifying({ mesh, certified, tokens, cookie }: GateOptions) {
  const known = new WeakMap<object, Principal>();
  const holderAt = (socket: object): Principal => {
    const principal = known.get(socket) ?? callerAt(socket, mesh);
    known.set(socket, principal);
    return principal;
  };
  return (request: FastifyRequest, address?: () => string): Principal => {
    const { authorization } = request.headers;
    const holder = certified ? holderAt(request.raw.socket) : undefined;
    if (tokens === undefined) return holder ?? ANYBODY;
    const session = authorization === undefined ? cookie.of(request) : undefined;
    if (session === undefined) return callerBy(holder ?? UNSHOWN, authorization, tokens, address);
    // Browsers send cookies along with whatever any page makes them send. The answer to a read it cannot see.
    const isRead = request.method === "GET" || request.method === "HEAD";
    if (isRead || pageOf(request) === "own") {
      return address === undefined
        ? tokens.holderOfSession(session)
        : tokens.holderOfSessionAt(address, session);
    }
    return {
      kind: "stranger",
      reason: "a session cookie is valid only for requests from the gateway's own pages",
    };
  };
}
