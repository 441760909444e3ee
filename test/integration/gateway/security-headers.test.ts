// Tests the security headers of the gateway's responses.
import { afterAll, beforeAll, expect, it } from "vitest";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

let mesh: FakeMesh;

beforeAll(async () => {
  mesh = await FakeMesh.start({ nodes: 1 });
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

  expect(response.statusCode).toBe(405);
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
