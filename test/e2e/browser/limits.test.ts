// Tests the dashboard's view of named limits and concurrency keys.
import { beforeAll, describe, expect, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { waitFor } from "../../support/wait-for.js";
import { chromiumPath, useDashboard } from "./dashboard-page.js";

describe.skipIf(chromiumPath === undefined)("limits in a browser (needs chromium)", () => {
  const fixture = useDashboard({ nodes: 1 });
  beforeAll(() =>
    waitFor("the mesh is upgraded", () => fixture.mesh.http.supportsVersion(SUPPORTED_VERSION)),
  );

  async function open(field: string, name: string) {
    const window = await fixture.browser.open("limits");
    const { page } = window;
    await page.getByLabel(field).fill(name);
    await page.keyboard.press("Enter");
    const click = (button: string) =>
      page.getByRole("main").getByRole("button", { name: button, exact: true }).click();
    const confirm = (button: string) =>
      page.getByRole("dialog").getByRole("button", { name: button }).click();
    return { window, page, click, confirm };
  }

  test("creates a named limit, shows its usage, and unblocks and deletes it", async () => {
    const { http } = fixture.mesh;
    const { window, page, click, confirm } = await open("Open or create a limit", "llm");
    await click("Create");
    await page.getByLabel("Rate limit").fill("9000");
    await page.getByLabel("Period in seconds").fill("3600");
    expect(await window.accessibilityViolations()).toEqual([]);
    await click("Save");
    await page.getByText("Saved the limits of llm.").waitFor();
    const { id } = await http.submit({ type: "process", uses: { llm: 900 }, onDead: "process" });
    await http.waitUntilFinished(id);
    await http.expectOk("POST", "/limits/llm/block", { forMs: 3_600_000 });

    await window.goTo(`tasks/${id}`);
    await page.getByText("submits process").waitFor();
    await page.getByRole("link", { name: "llm" }).click();
    await page.getByRole("row", { name: /llm blocked 0 900 \(10%\) 9,000 in 1h/ }).waitFor();
    await click("Unblock");
    await page.getByRole("row", { name: /llm open/ }).waitFor();
    await click("Delete");
    await confirm("Delete llm");
    await page.getByText("No named limits.").waitFor();
  });

  test("limits, pauses and removes a key, and then its queue", async () => {
    const { http } = fixture.mesh;
    const { window, page, click, confirm } = await open("Open any key", "a/b c");
    await click("Limit in another queue");
    await page.getByRole("spinbutton", { name: "Concurrency" }).fill("30");
    await page.getByLabel("Weight").fill("4");
    await page.getByRole("textbox", { name: "Queue" }).fill("pages");
    await click("Save");
    await page.getByRole("row", { name: "a/b c pages open 0 / 30 4" }).waitFor();
    const inPages = page.getByRole("group", { name: "pages" });
    await inPages.getByRole("button", { name: "Pause" }).click();
    await confirm("Pause a/b c");
    await page.getByRole("row", { name: "a/b c pages paused" }).waitFor();
    await inPages.getByRole("button", { name: "Change limits" }).click();
    await page.getByRole("spinbutton", { name: "Concurrency" }).fill("");
    await click("Save");
    await page.getByRole("row", { name: "a/b c pages paused 0 4" }).waitFor();
    expect(await window.accessibilityViolations()).toEqual([]);
    const { id } = await http.submit({ type: "process", queue: "pages", concurrencyKey: "a/b c" });
    await inPages.getByRole("button", { name: "Resume" }).click();
    await http.waitUntilFinished(id);

    await click("Remove the key");
    await confirm("Remove a/b c");
    await page.getByText("Tasks deleted: 1.").waitFor();
    await window.goTo("queues/pages");
    await click("Remove");
    await confirm("Remove pages");
    await page.getByText("Removed pages.").waitFor();
  });
});
