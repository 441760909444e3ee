// /session: dashboard login with a token, logout, and the caller's permissions.
import type { FastifyInstance } from "fastify";
import { z } from "zod";
import type { Right } from "../../security/access/grants.js";
import type { KnownTokens } from "../../security/access/known-tokens.js";
import {
  nameOf,
  type Principal,
  rejectionOf,
  scopeOfPrincipal,
} from "../../security/access/principal.js";
import {
  callerOf,
  setCaller,
  rejectionProblem,
  type SessionCookie,
  addressOf,
} from "../http/request-auth.js";
import { requireNoQuery, requireNoInput, validated } from "../http/validated.js";
import { HttpProblem } from "../http/problem.js";
import { requireBody } from "../http/request-body.js";
import type { Mesh } from "../mesh.js";
import { routeOf, type Section } from "./endpoint.js";

/** Longer than any token. */
const MAX_TOKEN_LENGTH = 8_192;

/** A cookie is limited to 4,096 bytes, including its name and attributes (RFC 6265). */
const MAX_COOKIE_LENGTH = 3_800;

/** The body of POST /session. */
const loginBody = z.strictObject({ token: z.string().min(1).max(MAX_TOKEN_LENGTH) });

const RIGHTS = ["read", "submit", "operate", "admin"] as const satisfies readonly Right[];

export const sessionSection = {
  title: "Access",
  description:
    "If authentication is enabled (`access.tokensFile`), send a token with each call: " +
    "`Authorization: Bearer taskmesh_…`. The calls below are for dashboard login; programs do " +
    "not need them.",
  endpoints: {
    getSession: {
      summary: "Read the current session",
      description: "Returns the caller's identity and permissions.",
      local: true,
      response: ({ session }) => session,
      handle: "manual",
    },
    logIn: {
      summary: "Log in to the dashboard",
      description: "Sets a session cookie that is valid for `access.sessionMs`.",
      local: true,
      body: {
        schema: loginBody,
        examples: { "With a token": { token: `taskmesh_4f1c09aa37be_${"A".repeat(43)}` } },
      },
      response: ({ session }) => session,
      handle: "manual",
    },
    logOut: {
      summary: "Log out of the dashboard",
      description: "Ends the session on every gateway, and removes its cookie.",
      response: ({ session }) => session,
      handle: "manual",
    },
  },
} satisfies Section;

export interface SessionOptions {
  /** Undefined if no login is required. */
  readonly tokens: KnownTokens | undefined;
  readonly mesh: Mesh;
  readonly cookie: SessionCookie;
  readonly lifetimeMs: number;
}

export function sessionRoutes(app: FastifyInstance, options: SessionOptions): void {
  const { tokens, mesh, cookie, lifetimeMs } = options;

  app.get(routeOf("getSession").url, { preHandler: requireNoInput }, (request, reply) => {
    reply.header("cache-control", "no-store");
    return sessionResponseOf(callerOf(request), tokens !== undefined);
  });

  app.post(routeOf("logIn").url, { preHandler: requireNoQuery }, async (request, reply) => {
    requireBody(request.body, "a JSON object");
    const { token } = validated(loginBody, request.body);
    // Authentication is disabled.
    if (tokens === undefined) return sessionResponseOf(callerOf(request), false);
    await tokens.prepare(token.trim());
    const principal = tokens.authenticateToken(() => addressOf(request), token.trim());
    const rejection = rejectionOf(principal, "find");
    if (rejection?.retryAfterMs !== undefined) throw rejectionProblem(rejection);
    const session = tokens.startSession(token.trim(), lifetimeMs);
    if (session === undefined) {
      throw new HttpProblem(401, "unauthenticated", "this token is unknown or has expired");
    }
    if (session.text.length > MAX_COOKIE_LENGTH) {
      const detail = `a token of more than ${MAX_COOKIE_LENGTH} characters does not fit in a browser cookie`;
      throw new HttpProblem(422, "invalid_field", detail, { field: "token" });
    }
    setCaller(request, session.principal);
    reply.header("set-cookie", cookie.setCookieHeader(session.text, session.untilMs - Date.now()));
    return sessionResponseOf(session.principal, true);
  });

  app.delete(routeOf("logOut").url, { preHandler: requireNoInput }, async (request, reply) => {
    reply.header("set-cookie", cookie.setCookieHeader("", 0));
    if (tokens === undefined) return sessionResponseOf(callerOf(request), false);
    const session = tokens.endSession(cookie.sessionOf(request) ?? "");
    if (session !== undefined) await mesh.call("revokeToken", { name: "", ids: [], session });
    return { name: null, takesToken: true, may: [] };
  });
}

/** The caller's name and rights, from which the dashboard decides what to offer. */
function sessionResponseOf(principal: Principal, takesToken: boolean) {
  const permissions = RIGHTS.flatMap((right) => {
    const scope = scopeOfPrincipal(principal, right);
    if (scope === undefined) return [];
    return [{ right, queues: scope === "all" ? null : [...scope] }];
  });
  return {
    name: principal.kind === "granted" ? nameOf(principal) : null,
    takesToken,
    may: permissions,
  };
}
