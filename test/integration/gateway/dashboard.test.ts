// Tests how the gateway serves the dashboard.
import { get } from "node:http";
import { brotliDecompressSync } from "node:zlib";
import { afterAll, beforeAll, expect, it } from "vitest";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";

const BROWSER_ACCEPT = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";

let mesh: FakeMesh;

beforeAll(async () => {
  mesh = await FakeMesh.start({ nodes: 1 });
});

afterAll(() => mesh.close());

const getPage = () => mesh.app.inject({ url: "/", headers: { accept: BROWSER_ACCEPT } });

it("a browser gets the page with a policy that allows only its own files", async () => {
  const { headers, body } = await getPage();

  expect(headers["content-type"]).toContain("text/html");
  expect(headers["content-security-policy"]).toContain("default-src 'none'; script-src 'self'");
  expect(body).not.toMatch(/<script(?![^>]*src=)|<style|style=|https?:\/\//);
});

it("the page is always revalidated, and its assets are immutable and compressed", async () => {
  const { headers, body } = await getPage();
  const [, script = ""] = /src="\.(\/assets\/[^"]+\.js)"/.exec(body) ?? [];
  const file = await mesh.app.inject({ url: script, headers: { "accept-encoding": "br" } });

  expect(headers["cache-control"]).toBe("public, max-age=0");
  expect(file.headers["cache-control"]).toBe("public, max-age=31536000, immutable");
  expect(file.headers["content-encoding"]).toBe("br");
  expect(brotliDecompressSync(file.rawPayload).toString()).toContain("taskmesh");
});

it("the page's assets total under 150 KB compressed", async () => {
  const { body } = await getPage();
  const files = [...body.matchAll(/"\.(\/assets\/[^"]+)"/g)].map(([, file = ""]) => file);
  const responses = await Promise.all(
    files.map((url) => mesh.app.inject({ url, headers: { "accept-encoding": "br" } })),
  );

  expect(files.length).toBeGreaterThan(2);
  expect(responses.reduce((sum, { rawPayload }) => sum + rawPayload.length, 0)).toBeLessThan(
    150_000,
  );
});

it("a path that is not an asset returns 404", async () => {
  const responses = await Promise.all(
    ["/assets/none.js", "/assets/../index.html", "/assets/%2e%2e/.stamp"].map((url) =>
      mesh.app.inject(url),
    ),
  );

  expect(responses.map(({ statusCode }) => statusCode)).toEqual([404, 404, 404]);
});

it("an unnormalized path that escapes the assets returns 404", async () => {
  const { hostname, port } = new URL(await mesh.listen());
  const statusOf = (path: string): Promise<number | undefined> =>
    new Promise((resolve, reject) => {
      const request = get({ hostname, port, path }, (response) => {
        response.resume();
        resolve(response.statusCode);
      });
      request.on("error", reject);
    });

  expect(await statusOf("/assets/../tasks")).toBe(404);
  expect(await statusOf("/assets/%2e%2e/%2e%2e/package.json")).toBe(404);
});
