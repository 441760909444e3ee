// The HttpOnly cookie that holds a dashboard session.
import { parseCookie, stringifySetCookie } from "cookie";
import type { FastifyRequest } from "fastify";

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

/**
 * Classifies a request's origin from headers that browsers set and pages cannot forge. Other clients send
 * neither header.
 */
export function classifyOrigin({
  headers,
}: Pick<FastifyRequest, "headers">): "own" | "foreign" | "untold" {
  const { origin, host, "sec-fetch-site": site } = headers;
  if (site !== undefined) return site === "same-origin" ? "own" : "foreign";
  if (origin === undefined) return "untold";
  return URL.canParse(origin) && new URL(origin).host === host ? "own" : "foreign";
}
