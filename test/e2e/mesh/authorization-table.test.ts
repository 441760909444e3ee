// Tests authorization for every call of a mesh with certificates and tokens. The tables are generated from the
// existing methods and routes, so new ones are covered automatically.
import { Metadata } from "@grpc/grpc-js";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { GRPC_RIGHTS } from "../../../src/security/access/grpc-calls.js";
import { httpRight } from "../../../src/contract/operations.js";
import { grpcMethods } from "../../../src/cli/connect/grpc-call.js";
import {
  type CertificateOwner,
  readCertificates,
} from "../../../src/security/tls/certificate-files.js";
import { type Fetch, gatewayFetch } from "../../../src/security/tls/gateway-fetch.js";
import { channelCredentialsFor, connectProbe, probeAccess } from "../../support/access-probe.js";
import { TestCertificates } from "../../support/certificates.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const NODE = { role: "node", id: "n1" } as const;
const CLIENT = { role: "client" } as const;
const IDENTITIES: readonly CertificateOwner[] = [NODE, { role: "gateway" }, CLIENT];

/** The rights of each role and certificate when tokens are enabled, as in docs/operations/access.md. */
const RIGHTS_BY_CALLER: Readonly<Record<string, readonly string[]>> = {
  nothing: ["public"],
  "a wrong token": ["public"],
  monitor: ["public", "monitor"],
  submit: ["public", "find", "submit"],
  read: ["public", "find", "monitor", "read"],
  operate: ["public", "find", "monitor", "read", "submit", "operate"],
  admin: ["public", "find", "monitor", "read", "submit", "operate", "admin"],
  "a client's certificate": ["public"],
  "a client's certificate, and the token read": ["public", "find", "monitor", "read"],
  "a gateway's certificate": ["public", "find", "monitor", "read", "submit", "operate", "admin"],
  "a node's certificate": [
    "public",
    "find",
    "monitor",
    "read",
    "submit",
    "operate",
    "admin",
    "mesh",
  ],
};
const UNAUTHENTICATED_CALLERS = ["nothing", "a wrong token", "a client's certificate"];

describe("a mesh with certificates and tokens", () => {
  let certificates: TestCertificates;
  let tokens: TestTokens;
  let mesh: TestMesh;
  const credentialsByCaller: Record<
    string,
    { readonly holder?: CertificateOwner; readonly token?: string }
  > = {};

  beforeAll(async () => {
    certificates = await TestCertificates.create("test", IDENTITIES);
    tokens = new TestTokens();
    const read = tokens.add("read", "read");
    Object.assign(credentialsByCaller, {
      nothing: {},
      "a wrong token": { token: `${read.slice(0, -2)}AA` },
      submit: { token: tokens.add("submit", "submit") },
      monitor: { token: tokens.add("monitor", "monitor") },
      read: { token: read },
      operate: { token: tokens.add("operate", "operate") },
      admin: { token: tokens.admin },
      "a client's certificate": { holder: { role: "client" } },
      "a client's certificate, and the token read": { holder: { role: "client" }, token: read },
      "a gateway's certificate": { holder: { role: "gateway" } },
      "a node's certificate": { holder: NODE },
    });
    const gateway = { clients: "certified", retryForMs: 15_000 };
    mesh = await startMesh({ nodes: 1, certificates, tokens, gateway });
  });

  afterAll(async () => {
    await mesh.close();
    certificates.remove();
    tokens.remove();
  });

  test("allows each caller exactly its permitted gRPC calls", async () => {
    const paths = [...grpcMethods().keys()];
    const actual: Record<string, unknown> = {};
    const expected: Record<string, unknown> = {};
    const callers = Object.entries(credentialsByCaller).map(([caller, { holder, token }]) => {
      const channel = channelCredentialsFor(holder && certificates, holder);
      return { caller, token, client: connectProbe(mesh.addressOf("n1"), channel) };
    });
    for (const path of paths) {
      const right = GRPC_RIGHTS.get(`/${path}`) ?? "mesh";
      const outcomes = callers.map(async ({ caller, token, client }) => {
        const metadata = new Metadata();
        if (token !== undefined) metadata.set("authorization", `Bearer ${token}`);
        const response = await probeAccess(client, path, metadata);
        return [caller, response === "RESOURCE_EXHAUSTED" ? "UNAUTHENTICATED" : response] as const;
      });
      actual[path] = Object.fromEntries(await Promise.all(outcomes));
      const rejectionFor = (caller: string): string =>
        UNAUTHENTICATED_CALLERS.includes(caller) ? "UNAUTHENTICATED" : "PERMISSION_DENIED";
      expected[path] = Object.fromEntries(
        Object.entries(RIGHTS_BY_CALLER).map(([caller, rights]) => [
          caller,
          rights.includes(right) ? "let in" : rejectionFor(caller),
        ]),
      );
    }

    expect(paths.length).toBeGreaterThan(40);
    expect(actual).toEqual(expected);
  }, 120_000);

  test("allows each caller exactly its permitted HTTP calls", async () => {
    const { calls } = await mesh.http.expectOk<{ readonly calls: string[] }>("GET", "/");
    const fetchByCaller: Record<string, Fetch> = {};
    for (const [caller, { holder: certificateOwner = CLIENT }] of Object.entries(
      credentialsByCaller,
    )) {
      fetchByCaller[caller] = await gatewayFetch(
        () => readCertificates(certificates.filesOf(certificateOwner)),
        "test",
      );
    }
    const actual: Record<string, unknown> = {};
    const expected: Record<string, unknown> = {};
    for (const call of calls) {
      const [method = "", path = ""] = call.split(" ");
      const right = httpRight(method, path.replaceAll(/{(\w+)}/g, ":$1"));
      const outcomes = Object.entries(credentialsByCaller).map(async ([caller, { token }]) => {
        const headers = token === undefined ? {} : { authorization: `Bearer ${token}` };
        const controller = new AbortController();
        // No call accepts this field, so authorized requests have no effect.
        const url = `${mesh.http.url}${path.replaceAll(/{\w+}/g, "x")}?none=1`;
        const response = await fetchByCaller[caller]?.(url, {
          method,
          headers,
          signal: controller.signal,
        });
        const code = response?.headers.get("content-type")?.includes("problem+json")
          ? ((await response.json()) as { readonly code: string }).code
          : "";
        controller.abort();
        if (code === "rate_limited") return [caller, "unauthenticated"] as const;
        return [
          caller,
          code === "unauthenticated" || code === "forbidden" ? code : "let in",
        ] as const;
      });
      actual[call] = Object.fromEntries(await Promise.all(outcomes));
      const rejectionFor = (caller: string): string =>
        UNAUTHENTICATED_CALLERS.includes(caller) ? "unauthenticated" : "forbidden";
      expected[call] = Object.fromEntries(
        Object.entries(RIGHTS_BY_CALLER).map(([caller, rights]) => [
          caller,
          rights.includes(right) ? "let in" : rejectionFor(caller),
        ]),
      );
    }

    expect(calls.length).toBeGreaterThan(40);
    expect(actual).toEqual(expected);
  }, 120_000);

  test("trusts a forwarded caller identity only from gateways and nodes", async () => {
    const callAs = async (
      caller: string,
      headers: Readonly<Record<string, string>>,
      path = "mesh.v1.ClusterService/DrainWorker",
    ): Promise<string> => {
      const { holder: certificateOwner, token } = credentialsByCaller[caller] ?? {};
      const metadata = new Metadata();
      if (token !== undefined) metadata.set("authorization", `Bearer ${token}`);
      for (const [key, value] of Object.entries(headers)) metadata.set(key, value);
      const channel = channelCredentialsFor(certificateOwner && certificates, certificateOwner);
      return probeAccess(connectProbe(mesh.addressOf("n1"), channel), path, metadata);
    };
    const forwardedCaller = (role: string) => ({
      "taskmesh-caller": encodeURIComponent(JSON.stringify({ name: "eve", grants: [{ role }] })),
    });

    expect(await callAs("a gateway's certificate", forwardedCaller("admin"))).toBe("let in");
    expect(await callAs("a gateway's certificate", forwardedCaller("read"))).toBe(
      "PERMISSION_DENIED",
    );
    for (const role of ["mesh", "admin"]) {
      const raft = callAs(
        "a gateway's certificate",
        forwardedCaller(role),
        "raft.v1.RaftService/Exchange",
      );
      expect(await raft).toBe("PERMISSION_DENIED");
    }
    expect(await callAs("a gateway's certificate", { "taskmesh-caller": "{" })).toBe(
      "PERMISSION_DENIED",
    );
    expect(await callAs("read", forwardedCaller("admin"))).toBe("PERMISSION_DENIED");
    expect(await callAs("admin", forwardedCaller("admin"))).toBe("PERMISSION_DENIED");
    expect(await callAs("a client's certificate", forwardedCaller("admin"))).toBe(
      "UNAUTHENTICATED",
    );
    expect(await callAs("nothing", forwardedCaller("admin"))).toBe("UNAUTHENTICATED");
  });

  test("rate-limits invalid tokens over gRPC, and accepts valid ones from the same address", async () => {
    const call = (token: string): Promise<string> => {
      const metadata = new Metadata();
      metadata.set("authorization", `Bearer ${token}`);
      const path = "mesh.v1.TaskService/GetTask";
      return probeAccess(
        connectProbe(mesh.addressOf("n1"), channelCredentialsFor(undefined)),
        path,
        metadata,
      );
    };
    const invalidToken = `taskmesh_000000000000_${"A".repeat(43)}`;

    await waitFor("the caller is rate-limited", async () => {
      const outcomes = await Promise.all(Array.from({ length: 30 }, () => call(invalidToken)));
      return outcomes.includes("RESOURCE_EXHAUSTED");
    });
    expect(await call(tokens.admin)).toBe("let in");
  });
});
