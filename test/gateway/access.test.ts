// Tests tokens, sessions, rate limits and the audit log at the gateway, with nodes that do no authentication.
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import type { InjectOptions } from "fastify";
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import { AuditLog } from "../../src/security/access/audit-log.js";
import { CallRates, WRONG_AT_ONCE } from "../../src/security/access/rate-limits.js";
import { KnownTokens } from "../../src/security/access/known-tokens.js";
import { TestTokens } from "../support/tokens.js";
import { waitFor } from "../support/wait-for.js";
import { FakeMesh } from "./fake-mesh.js";

const PER_SECOND = 20;
const OWN = { host: "mesh.example", origin: "https://mesh.example" };

let tokens: TestTokens;
let known: KnownTokens;
let mesh: FakeMesh;
let audit: AuditLog;
let reader: string;
let eager: string;
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-audit-"));

beforeAll(async () => {
  tokens = new TestTokens();
  reader = tokens.add("reader", "read");
  eager = tokens.add("eager", "read");
  known = new KnownTokens({ file: tokens.file });
  const log = { warn: (line: string) => expect.fail(line) };
  audit = new AuditLog({ folder, name: "gateway", maxBytes: 1_000_000, files: 2, log });
  const rates = new CallRates(PER_SECOND);
  mesh = await FakeMesh.start({ access: { tokens: known, rates, audit, trouble: undefined } });
});

afterAll(async () => {
  await mesh.close();
  known.close();
  audit.close();
  tokens.remove();
  rmSync(folder, { recursive: true, force: true });
});

const send = (options: InjectOptions) => mesh.app.inject(options);
const like = (pattern: RegExp): string => expect.stringMatching(pattern) as string;
const by = (token: string) => ({ authorization: `Bearer ${token}` });

async function logIn(token: string): Promise<string> {
  const answer = await send({ method: "POST", url: "/session", headers: OWN, payload: { token } });
  expect(answer.statusCode).toBe(200);
  return String(answer.headers["set-cookie"]);
}

describe("a gateway with tokens", () => {
  it("limits invalid tokens by peer address, ignoring forwarding headers, and still accepts valid ones", async () => {
    const from = (token: string, named: string) =>
      send({
        ...{ url: "/tasks", remoteAddress: "192.0.2.7" },
        headers: { ...by(token), "x-forwarded-for": named, forwarded: `for=${named}` },
      });

    const guesses = await Promise.all(
      Array.from({ length: WRONG_AT_ONCE + 5 }, (_, at) => from(`wrong${at}`, `10.0.0.${at}`)),
    );

    const held = guesses.filter(({ statusCode }) => statusCode === 429);
    expect(held.length).toBeGreaterThan(0);
    expect((await from(reader, "10.0.0.1")).statusCode).toBe(200);
  });

  it("requires a token and explains why one is rejected", async () => {
    const none = await send({ url: "/tasks" });
    const odd = await send({ url: "/tasks", headers: { authorization: "Basic YTpi" } });
    const weak = await send({ method: "POST", url: "/tasks", headers: by(reader), payload: {} });

    expect([none.statusCode, none.headers["www-authenticate"]]).toEqual([
      401,
      'Bearer realm="taskmesh"',
    ]);
    expect(odd.json()).toMatchObject({ code: "unauthenticated", detail: like(/Bearer/) });
    expect(weak.json()).toMatchObject({
      code: "forbidden",
      detail: like(/role submit.*reader has read/),
    });
  });

  it("rate-limits each token separately", async () => {
    const calls = Array.from({ length: 3 * PER_SECOND }, () =>
      send({ url: "/tasks", headers: by(eager) }),
    );
    const refused = (await Promise.all(calls)).filter(({ statusCode }) => statusCode === 429);

    expect(refused.length).toBeGreaterThan(0);
    expect(refused[0]?.headers["retry-after"]).toBe("1");
    expect((await send({ url: "/tasks", headers: by(reader) })).statusCode).toBe(200);
  });

  it("sends Retry-After after many invalid tokens, and accepts valid ones from the same address", async () => {
    const wrong = `taskmesh_000000000000_${"A".repeat(43)}`;
    const asked = [
      { url: "/tasks", headers: by(wrong) },
      { method: "POST", url: "/session", headers: OWN, payload: { token: wrong } },
    ] as const;
    for (const options of asked) {
      const answers = await Promise.all(Array.from({ length: 200 }, () => send(options)));
      const refused = answers.find(({ statusCode }) => statusCode === 429);

      expect(refused?.json()).toMatchObject({
        code: "rate_limited",
        detail: like(/invalid tokens/),
      });
      expect(refused?.headers["retry-after"]).toBe("1");
      expect((await send({ url: "/tasks", headers: by(tokens.admin) })).statusCode).toBe(200);
      await logIn(tokens.admin);
    }
  });

  it("issues an HttpOnly session that does not authorize cross-origin writes", async () => {
    const cookie = await logIn(tokens.admin);
    const [session = ""] = cookie.split(";");
    const submit = async (headers: Readonly<Record<string, string>>): Promise<number> => {
      const asked = { method: "POST", url: "/tasks", payload: { type: "process" } } as const;
      return (await send({ ...asked, headers: { cookie: session, ...headers } })).statusCode;
    };

    expect(cookie).toMatch(/; Max-Age=43\d{3}; Path=\/; HttpOnly; SameSite=Strict$/);
    expect((await send({ url: "/tasks", headers: { cookie: session } })).statusCode).toBe(200);
    expect(await submit(OWN)).toBe(201);
    expect(await submit({ ...OWN, "sec-fetch-site": "same-origin" })).toBe(201);
    expect(await submit({})).toBe(401);
    expect(await submit({ ...OWN, origin: "https://elsewhere.example" })).toBe(401);
    expect(await submit({ ...OWN, "sec-fetch-site": "same-site" })).toBe(401);
    const elsewhere = { host: OWN.host, origin: "https://elsewhere.example" };
    const forced = { method: "POST", url: "/session", payload: { token: reader } } as const;
    expect((await send({ ...forced, headers: elsewhere })).statusCode).toBe(403);
  });

  it("reports a session's user and permissions, and clears the session on logout", async () => {
    const [cookie = ""] = (await logIn(reader)).split(";");
    const told = await send({ url: "/session", headers: { cookie } });
    const left = await send({ method: "DELETE", url: "/session", headers: { cookie, ...OWN } });

    expect(told.json()).toEqual({
      name: "reader",
      takesToken: true,
      may: [{ right: "read", queues: null }],
    });
    expect(left.headers["set-cookie"]).toContain("Max-Age=0");
    expect((await send({ url: "/session" })).json()).toMatchObject({ name: null, may: [] });
  });

  it("audits changes and rejected attempts", async () => {
    const url = "/queues/audited/pause";
    await send({ method: "POST", url: `${url}?secret=1`, headers: by(tokens.admin) });
    await send({ method: "POST", url, headers: by(reader) });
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
