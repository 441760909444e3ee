// Tests live output in a browser: on the dashboard, and with the guide's code for an EventSource.
import { describe, expect, onTestFinished, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { StreamingTasks } from "../../support/streaming-tasks.js";
import { codeBlocks } from "../docs/code-blocks.js";
import { chromiumPath, useDashboard, WAIT_TIMEOUT_MS } from "./dashboard-page.js";

const WAIT = { timeout: WAIT_TIMEOUT_MS };

describe.skipIf(chromiumPath === undefined)("live output in a browser (needs chromium)", () => {
  const fixture = useDashboard({ nodes: 1 });

  test("grows, survives a reload, starts again with a retry and stops at the end", async () => {
    const { http, ports } = fixture.mesh;
    await expect.poll(() => http.supportsVersion(SUPPORTED_VERSION)).toBe(true);
    const tasks = new StreamingTasks({ nodes: `127.0.0.1:${String(ports[1])}` });
    await tasks.worker.start();
    onTestFinished(() => tasks.worker.stop());
    const { id } = await http.submit({ type: "stream", maxAttempts: 1 });
    const window = await fixture.browser.open(`tasks/${id}`);
    const { page } = window;
    const output = () => page.getByRole("region", { name: "Output" }).locator("pre").innerText();

    const first = await tasks.attemptOf(id);
    first.write("The <b>quick", " brown");
    await expect.poll(output, WAIT).toBe("The <b>quick brown");
    await page.reload();
    first.write(" fox", { tokens: 4 });
    first.fail();
    await expect.poll(output, WAIT).toBe('The <b>quick brown fox\n{"tokens":4}\n');
    await http.waitUntilFinished(id);
    await http.expectOk("POST", `/tasks/${id}/retry`);
    const second = await tasks.attemptOf(id);
    second.write("A lazy dog");
    await expect.poll(output, WAIT).toBe("A lazy dog");
    expect(await window.accessibilityViolations()).toEqual([]);

    const [code] = codeBlocks("guide/streams.md", "js");
    let requests = 0;
    // The guide's reader gets an error page first, as from a proxy whose gateway is restarting.
    await page.route(`**/tasks/${id}/stream`, (route) =>
      (requests += 1) === 1 ? route.fulfill({ status: 502 }) : route.fallback(),
    );
    await page.evaluate(`{
      const id = "${id}";
      const output = (window.output = document.createElement("p"));
      ${code}
      window.unclosed = new EventSource("/tasks/${id}/stream?descendants=true");
    }`);
    second.write(" sleeps");
    second.complete();
    await expect.poll(() => page.evaluate("output.textContent"), WAIT).toBe("A lazy dog sleeps");
    await expect
      .poll(() => page.evaluate("unclosed.readyState === EventSource.CLOSED"), WAIT)
      .toBe(true);
  });
});
