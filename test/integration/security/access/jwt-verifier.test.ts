// Tests JWTs from an identity provider, signed with test keys.
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { exportJWK, generateKeyPair, type JWTPayload, SignJWT } from "jose";
import { afterAll, afterEach, beforeAll, expect, onTestFinished, test, vi } from "vitest";
import { KnownTokens } from "../../../../src/security/access/known-tokens.js";
import { JwtVerifier } from "../../../../src/security/access/jwt-verifier.js";
import type { FileLog } from "../../../../src/security/access/secret-files.js";
import { configSchema } from "../../../../src/platform/config/schema.js";
import { TestTokens } from "../../../support/tokens.js";
import { waitFor } from "../../../support/wait-for.js";

const ISSUER = { issuer: "https://id.example", audience: "taskmesh" };
const tokens = new TestTokens();
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-keys-"));
const keysFile = path.join(folder, "jwks.json");
let sign: (claims: JWTPayload, header?: object) => Promise<string>;
let keySet: string;

beforeAll(async () => {
  const { publicKey, privateKey } = await generateKeyPair("ES256");
  keySet = JSON.stringify({ keys: [{ ...(await exportJWK(publicKey)), kid: "k1", alg: "ES256" }] });
  writeFileSync(keysFile, keySet);
  const claims = { iss: ISSUER.issuer, aud: ISSUER.audience, sub: "ada" };
  sign = (extraClaims) =>
    new SignJWT({ ...claims, exp: Date.now() / 1_000 + 600, ...extraClaims })
      .setProtectedHeader({ alg: "ES256", kid: "k1" })
      .sign(privateKey);
});

afterEach(() => void vi.useRealTimers());
afterAll(() => {
  tokens.remove();
  rmSync(folder, { recursive: true, force: true });
});

async function authenticate(token: string, settings: object = {}): Promise<unknown> {
  const { access } = configSchema.parse({
    access: {
      ...{ tokensFile: tokens.file, meshTokenFile: tokens.meshFile },
      jwt: { ...("keysUrl" in settings ? {} : { keysFile }), ...ISSUER, ...settings },
    },
  });
  const verifier = access.jwt && new JwtVerifier(access.jwt, undefined);
  const knownTokens = new KnownTokens({ file: tokens.file, jwtVerifier: verifier });
  await knownTokens.prepare(token);
  const principal = knownTokens.principalOfToken(token);
  knownTokens.close();
  return principal;
}

const ADA = { kind: "granted", name: "jwt:ada" };

test("the caller gets the roles that a claim names or maps to", async () => {
  const directRoles = await sign({ roles: ["read", "submit:mail", "unknown"] });
  const nested = await sign({ realm_access: { roles: ["ops", "shop", "others"] } });
  const roles = ["ops=operate", "shop=submit:mail"];

  expect(await authenticate(directRoles)).toEqual({
    ...ADA,
    grants: [{ role: "read" }, { role: "submit", queues: ["mail"] }],
  });
  expect(await authenticate(nested, { rolesClaim: "realm_access.roles", roles })).toEqual({
    ...ADA,
    grants: [{ role: "operate" }, { role: "submit", queues: ["mail"] }],
  });
});

test("a logout ends the JWT that served as the session", async () => {
  const verifier = new JwtVerifier(
    { keysFile, ...ISSUER, rolesClaim: "roles", roles: [] },
    undefined,
  );
  const knownTokens = new KnownTokens({ file: tokens.file, jwtVerifier: verifier });
  onTestFinished(() => knownTokens.close());
  const token = await sign({ roles: ["read"] });
  await knownTokens.prepare(token);

  expect(knownTokens.endSession(token)).toMatchObject({ owner: "jwt:ada" });

  expect(knownTokens.principalOfSession(token).kind).toBe("stranger");
  expect(knownTokens.principalOfToken(token).kind).toBe("stranger");
});

test.for([
  ["that has expired", { exp: 1_000 }, "exp"],
  ["for another audience", { aud: "shop" }, "aud"],
  ["from another issuer", { iss: "https://elsewhere.example" }, "iss"],
  ["without a role", {}, "role"],
  ["that claims the mesh role", { roles: ["mesh"] }, "role"],
] as const)("a token %s is rejected", async ([, claims, expectedReason]) => {
  const principal = await authenticate(
    await sign({ ...(expectedReason === "role" ? {} : { roles: ["read"] }), ...claims }),
  );

  expect(principal).toEqual({
    kind: "stranger",
    reason: expect.stringContaining(expectedReason) as string,
  });
});

test("a token with a wrong signature or none is rejected", async () => {
  const good = await sign({ roles: ["read"] });
  const [head = "", body = "", signature = ""] = good.split(".");
  const unsignedHeader = Buffer.from('{"alg":"none"}').toString("base64url");
  const { privateKey } = await generateKeyPair("ES256");
  const other = await new SignJWT({ roles: ["admin"], sub: "eve", exp: Date.now() })
    .setProtectedHeader({ alg: "ES256", kid: "k1" })
    .sign(privateKey);
  const admin = Buffer.from('{"roles":["admin"]}').toString("base64url");

  for (const forged of [`${unsignedHeader}.${body}.x`, other, `${head}.${admin}.${signature}`]) {
    expect(await authenticate(forged)).toMatchObject({ kind: "stranger" });
  }
});

test("a token is rejected after its key is removed from the file", async () => {
  const file = path.join(folder, "changing.json");
  writeFileSync(file, keySet);
  const { access } = configSchema.parse({
    access: {
      ...{ tokensFile: tokens.file, meshTokenFile: tokens.meshFile },
      jwt: { ...ISSUER, keysFile: file },
    },
  });
  if (access.jwt === undefined) throw new Error("access.jwt is missing from the parsed config");
  const verifier = new JwtVerifier(access.jwt, undefined);
  const token = await sign({ roles: ["read"] });
  await verifier.verify(token);
  expect(verifier.principalOfToken(token).kind).toBe("granted");
  const { publicKey } = await generateKeyPair("ES256");
  const other = { ...(await exportJWK(publicKey)), kid: "k2", alg: "ES256" };
  writeFileSync(file, JSON.stringify({ keys: [other] }));

  await waitFor(
    "the token is rejected",
    () => verifier.principalOfToken(token).kind === "stranger",
  );
  verifier.close();
});

test("keys are fetched from the provider's URL", async () => {
  const server = createServer((_request, response) => response.end(keySet));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  const token = await sign({ roles: "read operate" });

  expect(await authenticate(token, { keysUrl: `http://127.0.0.1:${port}/jwks` })).toMatchObject(
    ADA,
  );
  server.closeAllConnections();
  server.close();
  const unreachableUrl = `http://127.0.0.1:${port}/other`;
  expect(await authenticate(token, { keysUrl: unreachableUrl })).toMatchObject({
    kind: "stranger",
  });
});

test("a token survives a provider outage, but not the withdrawal of its key", async () => {
  let responseBody: string | undefined = keySet;
  let failedFetches = 0;
  const server = createServer((_request, response) => {
    if (responseBody === undefined) failedFetches += 1;
    response.writeHead(responseBody === undefined ? 503 : 200).end(responseBody);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  const jwt = { ...ISSUER, keysUrl: `http://127.0.0.1:${port}/jwks` };
  const files = { tokensFile: tokens.file, meshTokenFile: tokens.meshFile };
  const { access } = configSchema.parse({ access: { ...files, jwt } });
  if (access.jwt === undefined) throw new Error("access.jwt is missing from the parsed config");
  const verifier = new JwtVerifier(access.jwt, undefined, 20);
  const token = await sign({ roles: ["read"] });
  await verifier.verify(token);

  responseBody = undefined;
  await waitFor("several key fetches have failed", () => failedFetches > 3);
  expect(verifier.principalOfToken(token).kind).toBe("granted");
  responseBody = '{"keys":[]}';
  await waitFor(
    "the token is rejected",
    () => verifier.principalOfToken(token).kind === "stranger",
  );

  verifier.close();
  server.closeAllConnections();
  server.close();
});

const HOUR_MS = 3_600_000;

/** Creates a JwtVerifier from `access.jwt` settings. */
function createVerifier(settings: object, log?: FileLog): JwtVerifier {
  const files = { tokensFile: tokens.file, meshTokenFile: tokens.meshFile };
  const { access } = configSchema.parse({ access: { ...files, jwt: { ...ISSUER, ...settings } } });
  if (access.jwt === undefined) throw new Error("access.jwt is missing from the parsed config");
  return new JwtVerifier(access.jwt, log);
}

test("a token rejected because the clock was ahead is accepted soon after the clock is fixed", async () => {
  vi.useFakeTimers({ toFake: ["Date", "performance"] });
  const verifier = createVerifier({ keysFile });
  const token = await sign({ roles: ["read"] });
  vi.setSystemTime(Date.now() + HOUR_MS);
  await verifier.verify(token);
  expect(verifier.principalOfToken(token).kind).toBe("stranger");

  vi.setSystemTime(Date.now() - HOUR_MS);
  vi.advanceTimersByTime(6_000);
  await verifier.verify(token);

  expect(verifier.principalOfToken(token)).toMatchObject(ADA);
  verifier.close();
});

test("a token with a new key is accepted even if the clock was set back since the last fetch", async () => {
  let keys = '{"keys":[]}';
  const server = createServer((_request, response) => response.end(keys));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const { port } = server.address() as AddressInfo;
  const verifier = createVerifier({ keysUrl: `http://127.0.0.1:${port}/jwks` });
  vi.useFakeTimers({ toFake: ["Date", "performance"] });
  await verifier.verify(await sign({ roles: ["admin"] }));

  vi.setSystemTime(Date.now() - 24 * HOUR_MS);
  vi.advanceTimersByTime(30_000);
  keys = keySet;
  const token = await sign({ roles: ["read"] });
  await verifier.verify(token);

  expect(verifier.principalOfToken(token)).toMatchObject(ADA);
  verifier.close();
  server.closeAllConnections();
  server.close();
});

test.for([
  ["https://shop.example/roles", { "https://shop.example/roles": ["read"] }],
  ["https://shop.example/app.roles", { "https://shop.example/app": { roles: ["read"] } }],
  ["resource_access.shop.api.roles", { resource_access: { "shop.api": { roles: ["read"] } } }],
  ["app.roles", { app: { roles: ["read"] }, "app.roles": ["admin"] }],
] as const)("rolesClaim %s finds the roles", async ([rolesClaim, claims]) => {
  const principal = await authenticate(await sign(claims), { rolesClaim });

  expect(principal).toEqual({ ...ADA, grants: [{ role: "read" }] });
});

test("the error for a missing roles claim names the claim and the setting", async () => {
  expect(await authenticate(await sign({ groups: ["read"] }))).toMatchObject({
    reason: expect.stringContaining('no claim "roles": check access.jwt.rolesClaim') as string,
  });
});

test.for([
  [503, ""],
  [200, "<h1>Maintenance</h1>"],
  [200, '{"error":"maintenance"}'],
] as const)(
  "cached keys last an hour while the provider returns %i %s",
  async (failure, context) => {
    let reply: readonly [number, string] = [200, keySet];
    let requests = 0;
    const server = createServer((_request, response) => {
      requests += 1;
      response.writeHead(reply[0], { connection: "close" }).end(reply[1]);
    });
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    const { port } = server.address() as AddressInfo;
    vi.useFakeTimers({ toFake: ["performance", "setInterval", "clearInterval"] });
    const log = { info: vi.fn<FileLog["info"]>(), warn: vi.fn<FileLog["warn"]>() };
    const verifier = createVerifier({ keysUrl: `http://127.0.0.1:${port}/jwks` }, log);
    context.onTestFinished(() => void server.close());
    const acceptsNewToken = async (): Promise<boolean> => {
      const token = await sign({ roles: ["read"], jti: randomUUID() });
      await verifier.verify(token);
      return verifier.principalOfToken(token).kind === "granted";
    };
    expect(await acceptsNewToken()).toBe(true);

    reply = failure;
    vi.advanceTimersByTime(HOUR_MS - 1_000);
    expect(await acceptsNewToken()).toBe(true);
    await waitFor("the failed refresh is logged", () => log.warn.mock.calls.length > 0);
    expect(await acceptsNewToken()).toBe(true);

    vi.advanceTimersByTime(2_000);
    expect(await acceptsNewToken()).toBe(false);
    const requestsSoFar = requests;
    expect(await acceptsNewToken()).toBe(false);
    expect(requests).toBe(requestsSoFar);

    reply = [200, keySet];
    vi.advanceTimersByTime(5_000);
    expect(await acceptsNewToken()).toBe(true);
    verifier.close();
  },
);
