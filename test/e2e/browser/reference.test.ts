// Tests the HTTP reference in Chromium, under its Content Security Policy.
import type { Locator } from "playwright-core";
import { expect, onTestFinished, test } from "vitest";
import { FakeMesh } from "../../support/gateway/fake-mesh.js";
import { chromiumPath, DashboardBrowser, WAIT_TIMEOUT_MS } from "./dashboard-page.js";

test.skipIf(chromiumPath === undefined)(
  "/docs shows every operation and contacts only its gateway (needs chromium)",
  async () => {
    const mesh = await FakeMesh.start();
    onTestFinished(() => mesh.close());
    const url = await mesh.listen();
    const browser = await DashboardBrowser.start(url);
    onTestFinished(() => browser.close());
    const window = await browser.openBlank();
    const { page } = window;
    const origins = new Set<string>();
    page.on("request", (request) => origins.add(new URL(request.url()).origin));
    const expand = async (method: string, path: string): Promise<Locator> => {
      const block = page.locator(`.opblock-${method}:has([data-path="${path}"])`);
      await block.getByRole("button").first().click();
      await block.getByText(`${url}${path}`).waitFor();
      return block;
    };

    await page.goto(`${url}/docs`);
    await page.locator(".opblock").first().waitFor();
    const { paths } = (await mesh.app.inject("/openapi.json")).json<{
      paths: Record<string, object>;
    }>();
    expect(await page.locator(".opblock").count()).toBe(
      Object.values(paths).flatMap(Object.keys).length,
    );

    expect(await (await expand("post", "/tasks")).innerText()).toContain(`-d '{"type":`);
    expect(await (await expand("get", "/events")).getByText("Try it out").count()).toBe(0);
    const livenessBlock = await expand("get", "/health/live");
    await livenessBlock.getByText("Try it out").click();
    await livenessBlock.getByText("Execute").click();
    await livenessBlock
      .locator(".live-responses-table")
      .getByText("200", { exact: true })
      .waitFor();
    await page.locator("dt", { hasText: "read_only 403" }).waitFor();

    expect([...origins]).toEqual([url]);
    await window.close();
  },
  4 * WAIT_TIMEOUT_MS,
);
