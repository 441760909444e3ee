// The reference pages as served. test/e2e/browser/reference.test.ts checks Swagger UI.
import { afterAll, beforeAll, describe, expect, it } from "vitest";
import { loadProtoFiles } from "../../../../src/rpc/transport/proto-files.js";
import { FakeMesh } from "../../../support/gateway/fake-mesh.js";

let mesh: FakeMesh;
beforeAll(async () => {
  mesh = await FakeMesh.start({ allowedHosts: ["mesh.test"] });
});
afterAll(() => mesh.close());

const getPage = async (path: string, host = "mesh.test:8080") =>
  await mesh.app.inject({ url: path, headers: { host } });

const captures = (text: string, pattern: RegExp): string[] =>
  Array.from(text.matchAll(pattern), ([, value = ""]) => value);

describe.each(["/docs", "/docs/grpc"])("the page %s", (path) => {
  it("has no broken links", async () => {
    const { body } = await getPage(path);
    const ids = captures(body, /\sid="([^"]+)"/g);

    expect(new Set(ids).size).toBe(ids.length);
    expect(captures(body, /href="#([^"]+)"/g).filter((id) => !ids.includes(id))).toEqual([]);
    const links = captures(body, /<a href="([^#"][^"]*)"/g);
    expect(links.map((link) => new URL(link, `http://mesh.test${path}`).pathname)).toEqual([
      "/docs",
      "/docs/grpc",
      "/openapi.json",
      "/",
    ]);
  });
});

describe("the HTTP reference", () => {
  it("shows commands for the host in the request", async () => {
    expect((await getPage("/docs")).body).toContain("curl -s mesh.test:8080/tasks");
  });

  it("does not echo an invalid host", async () => {
    expect((await getPage("/docs", "a<b>&$'")).body).not.toContain("a<b>");
  });
});

describe("the gRPC reference", () => {
  it("has no script and loads nothing", async () => {
    const { body, headers } = await getPage("/docs/grpc");

    expect(body).not.toMatch(/<script|<link|<img|\son\w+=|style=|@import|url\(/);
    expect(headers["content-security-policy"]).toMatch(/^default-src 'none'; style-src 'sha256-/);
  });

  it("lists every service and method with the comments from the .proto files", async () => {
    const { body } = await getPage("/docs/grpc");
    const services = [...loadProtoFiles().files].flatMap((file) => file.services);
    const names = services.flatMap(({ typeName, methods }) => [
      typeName,
      ...methods.map(({ name }) => name),
    ]);

    expect(names.filter((name) => !body.includes(name))).toEqual([]);
    expect(body).toContain("Returns after the submission is on disk on a majority of the voters.");
  });
});
