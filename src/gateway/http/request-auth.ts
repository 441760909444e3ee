// Authenticates and authorizes every request before any other handling. Routes added later are covered too: a
// route without a declared right prevents the gateway from starting.
import { isDeepStrictEqual } from "node:util";
import type { FastifyInstance, FastifyRequest } from "fastify";
import { type AuditLog, isAudited } from "../../security/access/audit-log.js";
import type { CallRateLimiter } from "../../security/access/rate-limits.js";
import { bearerTokenOf, authenticate } from "../../security/access/callers.js";
import {
  type AccessRejection,
  principalOfSocket,
  ANYBODY,
  nameOf,
  type Principal,
  rejectionOf,
  scopeOfPrincipal,
} from "../../security/access/principal.js";
import type { QueueScope } from "../../security/access/grants.js";
import { httpRight } from "../../contract/operations.js";
import { type KnownTokens, LongRunningCalls } from "../../security/access/known-tokens.js";
import { classifyOrigin } from "../../security/access/web-pages.js";
import { HttpProblem } from "./problem.js";
import { pathPrefix } from "./public-address.js";
import { parseCookie, stringifySetCookie } from "cookie";

const STATUS_BY_CODE = {
  unauthenticated: 401,
  forbidden: 403,
  rate_limited: 429,
  no_leader: 503,
} as const;
const MISSING_TOKEN: Principal = {
  kind: "stranger",
  reason: "this call requires a token, but none was sent",
};

export interface RequestAuthOptions {
  /** The mesh's name. */
  readonly mesh: string;
  /** Whether clients must present a mesh certificate. */
  readonly requiresCertificate: boolean;
  /** Default: no token is required. */
  readonly tokens?: KnownTokens | undefined;
  /** Default: no rate limit. */
  readonly rateLimiter?: CallRateLimiter | undefined;
  /** Records who changed what. Default: no audit log. */
  readonly audit?: AuditLog | undefined;
  readonly cookie: SessionCookie;
}

const callers = new WeakMap<FastifyRequest, Principal>();

/** The caller of an authorized request. */
export function callerOf(request: FastifyRequest): Principal {
  return callers.get(request) ?? ANYBODY;
}

/** The queues that the caller may read. */
export function readScopeOf(request: FastifyRequest): QueueScope {
  return scopeOfPrincipal(callerOf(request), "read") ?? new Set();
}

/** Empty if the client has disconnected, which Fastify's types do not show. */
export function addressOf(request: { readonly ip: string | undefined }): string {
  return request.ip ?? "";
}

/** Identifies a client for the limits that clients share. */
export function clientOf(request: FastifyRequest): string {
  return `${addressOf(request)} ${nameOf(callerOf(request))}`;
}

/** Sets the caller of a request that authenticates later, such as a login. */
export function setCaller(request: FastifyRequest, caller: Principal): void {
  callers.set(request, caller);
}

const itemStatuses = new WeakMap<FastifyRequest, ReadonlySet<number>>();

/** Audits a batch with the HTTP statuses of its items, in place of that of its response. */
export function auditItems(request: FastifyRequest, statuses: ReadonlySet<number>): void {
  if (statuses.size > 0) itemStatuses.set(request, statuses);
}

/** Rejects unauthorized calls. Call it before adding any route. */
export function authorizeRequests(app: FastifyInstance, options: RequestAuthOptions): void {
  const { tokens, rateLimiter, audit } = options;
  const identify = createCallerIdentifier(options);
  const openCalls = tokens && new LongRunningCalls(tokens);
  if (audit !== undefined) auditCalls(app, audit);
  app.addHook("onRoute", ({ method, url }) => {
    for (const methodName of [method].flat()) httpRight(methodName, url);
  });
  app.addHook("onRequest", (request, reply, done) => {
    const { url } = request.routeOptions;
    // An unknown route has nothing to protect.
    if (request.is404 || url === undefined) {
      done();
      return;
    }
    const right = httpRight(request.method, url);
    const authorize = (): void => {
      const principal = identify(request, () => addressOf(request));
      const rejection = rejectionOf(principal, right);
      callers.set(request, principal);
      if (rejection !== undefined) {
        if (tokens !== undefined) reply.header("www-authenticate", 'Bearer realm="taskmesh"');
        // The client's CA may become trusted soon, which takes effect only on a new connection.
        else if (principal.kind === "stranger") reply.header("connection", "close");
        done(rejectionProblem(rejection));
        return;
      }
      const retryAfterMs = right === "public" ? 0 : (rateLimiter?.tryAcquire(principal) ?? 0);
      if (retryAfterMs > 0) {
        const detail = "rate limit exceeded: too many calls per second";
        done(new HttpProblem(429, "rate_limited", detail, { retryAfterMs }));
        return;
      }
      if (openCalls !== undefined && principal.kind === "granted") {
        const isAuthorized = (): boolean => {
          const current = identify(request);
          // A stream or a long poll keeps the scope that it was opened with. Its client reconnects.
          return request.method === "GET"
            ? isDeepStrictEqual(current, principal)
            : rejectionOf(current, right) === undefined;
        };
        const unregister = openCalls.add(isAuthorized, () => reply.raw.destroy());
        reply.raw.once("close", unregister);
      }
      done();
    };
    const credential =
      bearerTokenOf(request.headers.authorization) ?? options.cookie.sessionOf(request);
    const verification = tokens?.prepare(credential);
    if (verification === undefined) authorize();
    else void verification.then(authorize).catch(done);
  });
}

export function rejectionProblem({ code, message, retryAfterMs }: AccessRejection): HttpProblem {
  return new HttpProblem(STATUS_BY_CODE[code], code, message, { retryAfterMs });
}

/** Audits every mutating call, including rejected ones, after its response. */
function auditCalls(app: FastifyInstance, audit: AuditLog): void {
  app.addHook("onResponse", (request, reply, done) => {
    const { url: route = "" } = request.routeOptions;
    const isLogin = route === "/session" && request.method !== "GET";
    if (isLogin || (route !== "" && isAudited(httpRight(request.method, route)))) {
      const location = reply.getHeader("location");
      const entry = {
        who: nameOf(callerOf(request)),
        call: `${request.method} ${route}`,
        // Omit the query, which may contain data that should not be logged.
        target:
          typeof location === "string"
            ? location.slice(pathPrefix(request).length)
            : (request.url.split("?", 1)[0] ?? ""),
        from: addressOf(request),
      };
      for (const status of itemStatuses.get(request) ?? [reply.statusCode])
        audit.write({ ...entry, outcome: String(status) });
    }
    done();
  });
}

/** Identifies the caller by its token, its session cookie, or its connection's certificate. */
function createCallerIdentifier({ mesh, requiresCertificate, tokens, cookie }: RequestAuthOptions) {
  const principalsBySocket = new WeakMap<object, Principal>();
  const certificateOwnerOf = (socket: object): Principal => {
    const principal = principalsBySocket.get(socket) ?? principalOfSocket(socket, mesh);
    principalsBySocket.set(socket, principal);
    return principal;
  };
  return (request: FastifyRequest, address?: () => string): Principal => {
    const { authorization } = request.headers;
    const certificateOwner = requiresCertificate
      ? certificateOwnerOf(request.raw.socket)
      : undefined;
    if (tokens === undefined || certificateOwner?.kind === "stranger")
      return certificateOwner ?? ANYBODY;
    const session = authorization === undefined ? cookie.sessionOf(request) : undefined;
    if (session === undefined)
      return authenticate(certificateOwner ?? MISSING_TOKEN, authorization, tokens, address);
    // CSRF protection: any page can make a browser send the cookie. Reads are safe, because that page cannot
    // see the response.
    const isRead = request.method === "GET" || request.method === "HEAD";
    if (isRead || classifyOrigin(request) === "own") {
      return address === undefined
        ? tokens.principalOfSession(session)
        : tokens.authenticateSession(address, session);
    }
    return {
      kind: "stranger",
      reason: "a session cookie is valid only for requests from the gateway's own pages",
    };
  };
}

// The HttpOnly cookie that holds a dashboard session.

export class SessionCookie {
  readonly #name: string;
  readonly #isSecure: boolean;

  /**
   * @param mesh the mesh's name, part of the cookie name because cookies are not isolated by port
   * @param isSecure whether the gateway has TLS
   */
  constructor(mesh: string, isSecure: boolean) {
    // With this prefix, browsers accept the cookie only from this exact host over TLS.
    this.#name = `${isSecure ? "__Host-" : ""}taskmesh-${mesh}`;
    this.#isSecure = isSecure;
  }

  /** The request's session, if any. */
  sessionOf({ headers }: Pick<FastifyRequest, "headers">): string | undefined {
    return parseCookie(headers.cookie ?? "")[this.#name] || undefined;
  }

  /**
   * The Set-Cookie value.
   * @param maxAgeMs 0 removes the cookie
   */
  setCookieHeader(session: string, maxAgeMs: number): string {
    return stringifySetCookie({
      name: this.#name,
      value: session,
      maxAge: Math.max(0, Math.floor(maxAgeMs / 1_000)),
      path: "/",
      httpOnly: true,
      sameSite: "strict",
      secure: this.#isSecure,
    });
  }
}
