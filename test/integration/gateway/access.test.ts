// Tests tokens, sessions, rate limits and the audit log at the gateway, with nodes that do no authentication.
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { get } from "node:http";
import { tmpdir } from "node:os";
import path from "node:path";
import type { InjectOptions } from "fastify";
import { afterAll, beforeAll, describe, expect, it, onTestFinished, vi } from "vitest";
import { AuditLog } from "../../../src/security/access/audit-log.js";
import { CallRateLimiter, INVALID_TOKEN_BURST } from "../../../src/security/access/rate-limits.js";
import { KnownTokens } from "../../../src/security/access/known-tokens.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

const CALLS_PER_SECOND = 20;
const SAME_ORIGIN = { host: "mesh.example", origin: "https://mesh.example" };

let tokens: TestTokens;
let knownTokens: KnownTokens;
let mesh: FakeMesh;
let audit: AuditLog;
let reader: string;
let busyClient: string;
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-audit-"));

beforeAll(async () => {
  tokens = new TestTokens();
  reader = tokens.add("reader", "read");
  busyClient = tokens.add("eager", "read");
  knownTokens = new KnownTokens({ file: tokens.file });
  const log = { warn: (line: string) => expect.fail(line) };
  audit = new AuditLog({ folder, name: "gateway", maxBytes: 1_000_000, files: 2, log });
  const rates = new CallRateLimiter(CALLS_PER_SECOND);
  mesh = await FakeMesh.start({
    access: { tokens: knownTokens, rateLimiter: rates, audit, problem: undefined },
  });
});

afterAll(async () => {
  await mesh.close();
  knownTokens.close();
  audit.close();
  tokens.remove();
  rmSync(folder, { recursive: true, force: true });
});

const send = (options: InjectOptions) => mesh.app.inject(options);
const matching = (pattern: RegExp): string => expect.stringMatching(pattern) as string;
const bearer = (token: string) => ({ authorization: `Bearer ${token}` });

async function logIn(token: string): Promise<string> {
  const response = await send({
    method: "POST",
    url: "/session",
    headers: SAME_ORIGIN,
    payload: { token },
  });
  expect(response.statusCode).toBe(200);
  return String(response.headers["set-cookie"]);
}

describe("a gateway with tokens", () => {
  it("limits invalid tokens by peer address, ignoring forwarding headers, and still accepts valid ones", async () => {
    const sendForwarded = (token: string, forwardedFor: string) =>
      send({
        ...{ url: "/tasks", remoteAddress: "192.0.2.7" },
        headers: {
          ...bearer(token),
          "x-forwarded-for": forwardedFor,
          forwarded: `for=${forwardedFor}`,
        },
      });

    const guesses = await Promise.all(
      Array.from({ length: INVALID_TOKEN_BURST + 5 }, (_, at) =>
        sendForwarded(`wrong${at}`, `10.0.0.${at}`),
      ),
    );

    const limited = guesses.filter(({ statusCode }) => statusCode === 429);
    expect(limited.length).toBeGreaterThan(0);
    expect((await sendForwarded(reader, "10.0.0.1")).statusCode).toBe(200);
  });

  it("requires a token and explains why one is rejected", async () => {
    const missing = await send({ url: "/tasks" });
    const wrongScheme = await send({ url: "/tasks", headers: { authorization: "Basic YTpi" } });
    const forbidden = await send({
      method: "POST",
      url: "/tasks",
      headers: bearer(reader),
      payload: {},
    });

    expect([missing.statusCode, missing.headers["www-authenticate"]]).toEqual([
      401,
      'Bearer realm="taskmesh"',
    ]);
    expect(wrongScheme.json()).toMatchObject({
      code: "unauthenticated",
      detail: matching(/Bearer/),
    });
    expect(forbidden.json()).toMatchObject({
      code: "forbidden",
      detail: matching(/role submit.*reader has read/),
    });
  });

  it("ignores a client that disconnects while its token is being verified", async () => {
    const url = await mesh.listen();
    const verified = new Promise<void>((resolve) => {
      mesh.app.server.once("connection", (socket) => socket.once("close", () => resolve()));
    });
    const client = get(`${url}/tasks`, { headers: bearer(reader), agent: false });
    client.on("error", () => undefined);
    vi.spyOn(knownTokens, "prepare").mockImplementationOnce(() => (client.destroy(), verified));
    const authenticate = vi.spyOn(knownTokens, "authenticateToken");
    onTestFinished(() => void vi.restoreAllMocks());

    await waitFor("the token is checked", () => authenticate.mock.results.length > 0);

    expect(authenticate).toHaveReturnedWith(expect.objectContaining({ kind: "granted" }));
  });

  it("rate-limits each token separately", async () => {
    const calls = Array.from({ length: 3 * CALLS_PER_SECOND }, () =>
      send({ url: "/tasks", headers: bearer(busyClient) }),
    );
    const rejected = (await Promise.all(calls)).filter(({ statusCode }) => statusCode === 429);

    expect(rejected.length).toBeGreaterThan(0);
    expect(rejected[0]?.headers["retry-after"]).toBe("1");
    expect((await send({ url: "/tasks", headers: bearer(reader) })).statusCode).toBe(200);
  });

  it("sends Retry-After after many invalid tokens, and accepts valid ones from the same address", async () => {
    const invalidToken = `taskmesh_000000000000_${"A".repeat(43)}`;
    const request = [
      { url: "/tasks", headers: bearer(invalidToken) },
      { method: "POST", url: "/session", headers: SAME_ORIGIN, payload: { token: invalidToken } },
    ] as const;
    for (const options of request) {
      const responses = await Promise.all(Array.from({ length: 200 }, () => send(options)));
      const rejected = responses.find(({ statusCode }) => statusCode === 429);

      expect(rejected?.json()).toMatchObject({
        code: "rate_limited",
        detail: matching(/invalid tokens/),
      });
      expect(rejected?.headers["retry-after"]).toBe("1");
      expect((await send({ url: "/tasks", headers: bearer(tokens.admin) })).statusCode).toBe(200);
      await logIn(tokens.admin);
    }
  });

  it("issues an HttpOnly session that does not authorize cross-origin writes", async () => {
    const cookie = await logIn(tokens.admin);
    const [session = ""] = cookie.split(";");
    const submit = async (headers: Readonly<Record<string, string>>): Promise<number> => {
      const request = { method: "POST", url: "/tasks", payload: { type: "process" } } as const;
      return (await send({ ...request, headers: { cookie: session, ...headers } })).statusCode;
    };

    expect(cookie).toMatch(/; Max-Age=43\d{3}; Path=\/; HttpOnly; SameSite=Strict$/);
    expect((await send({ url: "/tasks", headers: { cookie: session } })).statusCode).toBe(200);
    expect(await submit(SAME_ORIGIN)).toBe(201);
    expect(await submit({ ...SAME_ORIGIN, "sec-fetch-site": "same-origin" })).toBe(201);
    expect(await submit({})).toBe(401);
    expect(await submit({ ...SAME_ORIGIN, origin: "https://elsewhere.example" })).toBe(403);
    expect(await submit({ ...SAME_ORIGIN, "sec-fetch-site": "same-site" })).toBe(403);
    const crossOrigin = { host: SAME_ORIGIN.host, origin: "https://elsewhere.example" };
    const login = { method: "POST", url: "/session", payload: { token: reader } } as const;
    expect((await send({ ...login, headers: crossOrigin })).statusCode).toBe(403);
  });

  it("reports a session's user and permissions, and clears the session on logout", async () => {
    const [cookie = ""] = (await logIn(reader)).split(";");
    const session = await send({ url: "/session", headers: { cookie } });
    const logout = await send({
      method: "DELETE",
      url: "/session",
      headers: { cookie, ...SAME_ORIGIN },
    });

    expect(session.json()).toEqual({
      name: "reader",
      takesToken: true,
      may: [{ right: "read", queues: null }],
    });
    expect(logout.headers["set-cookie"]).toContain("Max-Age=0");
    expect((await send({ url: "/session", headers: { cookie } })).json()).toMatchObject({
      name: null,
      may: [],
    });
  });

  it("audits changes and rejected attempts", async () => {
    const url = "/queues/audited/pause";
    await send({ method: "POST", url: `${url}?secret=1`, headers: bearer(tokens.admin) });
    await send({ method: "POST", url, headers: bearer(reader) });
    await send({ method: "POST", url });
    const lines = await waitFor("the audit log has all three entries", () => {
      const text = readFileSync(path.join(folder, "gateway.jsonl"), "utf8");
      const found = text.split("\n").filter((line) => line.includes("audited"));
      return found.length === 3 && found;
    });

    expect(lines.map((line) => JSON.parse(line) as object)).toMatchObject([
      { who: "admin", call: "POST /queues/:name/pause", target: url, outcome: "422" },
      { who: "reader", from: "127.0.0.1", outcome: "403" },
      { who: "nobody who is known", outcome: "401" },
    ]);
  });
});
