// /session: dashboard login with a token, logout, and the caller's permissions.
import type { FastifyInstance } from "fastify";
import { z } from "zod";
import type { Reach, Right } from "../../security/access/grants.js";
import type { KnownTokens } from "../../security/access/known-tokens.js";
import { nameOf, type Principal, reachBy } from "../../security/access/principal.js";
import { callerOf, knowCaller } from "../http/call-gate.js";
import { takesNoQuery, takesNothing, validated } from "../http/validated.js";
import { HttpProblem } from "../http/problem.js";
import { requireBody } from "../http/request-body.js";
import { pageOf, type SessionCookie } from "../http/session-cookie.js";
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
      local: true,
      response: ({ session }) => session,
      handle: "manual",
    },
  },
} satisfies Section;

export interface SessionParts {
  /** Undefined if no login is required. */
  readonly tokens: KnownTokens | undefined;
  readonly cookie: SessionCookie;
  readonly lastingMs: number;
}

export function sessionRoutes(app: FastifyInstance, parts: SessionParts): void {
  const { tokens, cookie, lastingMs } = parts;

  app.get(routeOf("getSession").url, { preHandler: takesNothing }, (request, reply) => {
    reply.header("cache-control", "no-store");
    return viewOf(callerOf(request), tokens !== undefined);
  });

  app.post(routeOf("logIn").url, { preHandler: takesNoQuery }, async (request, reply) => {
    requireBody(request.body, "a JSON object");
    const { token } = validated(loginBody, request.body);
    if (pageOf(request) === "foreign") {
      throw new HttpProblem(403, "forbidden", "login is allowed only from the gateway's own pages");
    }
    // Authentication is disabled.
    if (tokens === undefined) return viewOf(callerOf(request), false);
    await tokens.judge(token.trim());
    const holder = tokens.holderAt(() => request.ip, token.trim());
    if (holder.kind === "stranger" && holder.retryAfterMs !== undefined) {
      const { reason, retryAfterMs } = holder;
      throw new HttpProblem(429, "rate_limited", reason, { retryAfterMs });
    }
    const begun = tokens.begin(token.trim(), lastingMs);
    if (begun === undefined) {
      throw new HttpProblem(401, "unauthenticated", "this token is unknown or has expired");
    }
    if (begun.text.length > MAX_COOKIE_LENGTH) {
      const detail = `a token of more than ${MAX_COOKIE_LENGTH} characters does not fit in a browser cookie`;
      throw new HttpProblem(422, "invalid_field", detail, { field: "token" });
    }
    knowCaller(request, begun.principal);
    reply.header("set-cookie", cookie.header(begun.text, begun.untilMs - Date.now()));
    return viewOf(begun.principal, true);
  });

  app.delete(routeOf("logOut").url, { preHandler: takesNothing }, (request, reply) => {
    reply.header("set-cookie", cookie.header("", 0));
    if (tokens === undefined) return viewOf(callerOf(request), false);
    return { name: null, takesToken: true, may: [] };
  });
}

/** The caller's name and rights, from which the dashboard decides what to offer. */
function viewOf(principal: Principal, takesToken: boolean) {
  const may = RIGHTS.flatMap((right) => {
    const reach = reachBy(principal, right);
    return reach === undefined ? [] : [{ right, queues: queuesIn(reach) }];
  });
  return { name: principal.kind === "granted" ? nameOf(principal) : null, takesToken, may };
}

function queuesIn(reach: Reach): readonly string[] | null {
  return reach === "all" ? null : [...reach];
}
