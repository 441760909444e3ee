// The session of somebody who has logged in to the pages of a gateway, in a cookie that no script can read.
import { parseCookie, stringifySetCookie } from "cookie";
import type { FastifyRequest } from "fastify";

export class SessionCookie {
  readonly #name: string;
  readonly #isSecure: boolean;

  /**
   * @param mesh whose pages it is for, by its name: cookies do not tell the ports of a machine apart
   * @param isSecure whether the gateway has TLS
   */
  constructor(mesh: string, isSecure: boolean) {
    // The prefix has browsers refuse it from anybody but this very host, by TLS.
    this.#name = `${isSecure ? "__Host-" : ""}taskmesh-${mesh}`;
    this.#isSecure = isSecure;
  }

  /** The session that came with a request. */
  of({ headers }: Pick<FastifyRequest, "headers">): string | undefined {
    return parseCookie(headers.cookie ?? "")[this.#name] || undefined;
  }

  /** The header that sets it. @param lastingMs 0: removes it */
  header(session: string, lastingMs: number): string {
    return stringifySetCookie({
      name: this.#name,
      value: session,
      maxAge: Math.max(0, Math.floor(lastingMs / 1_000)),
      path: "/",
      httpOnly: true,
      sameSite: "strict",
      secure: this.#isSecure,
    });
  }
}

/** From where a request was sent, as browsers tell it and pages cannot change; others do not tell. */
export function pageOf({ headers }: Pick<FastifyRequest, "headers">): "own" | "foreign" | "untold" {
  const { origin, host, "sec-fetch-site": site } = headers;
  if (site !== undefined) return site === "same-origin" ? "own" : "foreign";
  if (origin === undefined) return "untold";
  return URL.canParse(origin) && new URL(origin).host === host ? "own" : "foreign";
}
