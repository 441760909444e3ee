// Tests the security headers of the gateway's responses, and its defenses against web pages.
import { afterAll, beforeAll, expect, it } from "vitest";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

let mesh: FakeMesh;

beforeAll(async () => {
  mesh = await FakeMesh.start({ nodes: 1, allowedHosts: ["Proxy.example"] });
});

afterAll(() => mesh.close());

it.each(["/", "/docs", "/tasks", "/nowhere", "/health/live"])(
  "%s forbids MIME sniffing and cross-origin reads",
  async (url) => {
    const headers = { origin: "https://elsewhere.example", accept: "text/html" };
    const response = await mesh.app.inject({ url, headers });

    expect(response.headers).toMatchObject({
      "x-content-type-options": "nosniff",
      "referrer-policy": "no-referrer",
      "cross-origin-resource-policy": "same-origin",
    });
    expect(
      Object.keys(response.headers).filter((name) => name.startsWith("access-control")),
    ).toEqual([]);
  },
);

it("a CORS preflight request is rejected", async () => {
  const headers = {
    origin: "https://elsewhere.example",
    "access-control-request-method": "POST",
    "access-control-request-headers": "content-type",
  };
  const response = await mesh.app.inject({ method: "OPTIONS", url: "/tasks", headers });

  expect(response.statusCode).toBe(403);
  expect(response.headers["access-control-allow-origin"]).toBeUndefined();
});

it("pages cannot be framed and run only their own scripts", async () => {
  for (const url of ["/", "/docs", "/docs/grpc"]) {
    const { headers } = await mesh.app.inject({ url, headers: { accept: "text/html" } });
    const policy = String(headers["content-security-policy"]);

    expect(policy).toContain("frame-ancestors 'none'");
    expect(policy).toContain("default-src 'none'");
    expect(policy).not.toContain("unsafe-inline");
  }
});

it.each([
  { origin: "https://elsewhere.example" },
  { origin: "http://localhost:3000" },
  { origin: "null" },
  { "sec-fetch-site": "cross-site" },
  { "sec-fetch-site": "same-site" },
  { host: "rebound.example:5000" },
  { host: "rebound.example", origin: "http://rebound.example", "x-forwarded-host": "localhost" },
  { host: "localhost.rebound.example" },
  { host: "127.0.0.1.rebound.example." },
])("a page that sends %j can neither read nor write", async (headers) => {
  const read = await mesh.app.inject({ url: "/tasks", headers });
  const write = await mesh.app.inject({ method: "POST", url: "/queues/a/pause", headers });

  expect([read.json(), write.json()]).toMatchObject([{ code: "forbidden" }, { code: "forbidden" }]);
});

it.each([
  ...["127.0.0.1:5000", "[::1]:5000", "[::1]", "10.0.0.1", "LOCALHOST.:5000", "gateway:5000"],
  ...["gateway.shop.svc.cluster.local", "host.docker.internal:5000", "proxy.example:8080"],
])("the dashboard and other clients can call %s", async (host) => {
  for (const headers of [{ host }, { host, "sec-fetch-site": "same-origin" }]) {
    const request = { method: "POST", url: "/tasks", payload: { type: "process" } } as const;
    expect((await mesh.app.inject({ ...request, headers })).statusCode).toBe(201);
  }
});

it("another site can link to the dashboard, but not post a form", async () => {
  const headers = { "sec-fetch-site": "cross-site", "sec-fetch-mode": "navigate" };
  const link = await mesh.app.inject({ url: "/", headers });
  const form = await mesh.app.inject({ method: "POST", url: "/queues/a/pause", headers });

  expect([link.statusCode, form.statusCode]).toEqual([200, 403]);
});
