import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { pathToFileURL } from "node:url";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { tracePage } from "../../../lab/report/page.js";
import { failureOf, withSolution } from "../../support/lab-solutions.js";
import { chromiumPath, DashboardBrowser } from "../browser/dashboard-page.js";
import { OLD_TERM_COMMIT } from "./mistakes.js";

const MARKUP = "</script><img src=x>";

describe.skipIf(chromiumPath === undefined)("the trace page", () => {
  let directory = "";
  let url = "";
  let browser: DashboardBrowser;

  beforeAll(async () => {
    directory = mkdtempSync(path.join(tmpdir(), "taskmesh-lab-test-"));
    const solution = withSolution(directory, "replication", OLD_TERM_COMMIT, [
      "start(): void {",
      `$& console.log("${MARKUP}");`,
    ]);
    const file = path.join(directory, "trace.html");
    writeFileSync(file, await tracePage(solution.exercise, await failureOf(solution)));
    url = pathToFileURL(file).href;
    browser = await DashboardBrowser.start(url);
  });
  afterAll(async () => {
    await browser.close();
    rmSync(directory, { recursive: true });
  });

  test("steps through the messages and each node's log", async () => {
    const window = await browser.openBlank();
    const { page } = window;
    await page.goto(url);
    const firstEntries = () => page.locator(".entries li:first-child").allInnerTexts();
    const currentStep = () => page.locator("[aria-current=step]").innerText();

    expect(await currentStep()).toContain(MARKUP);

    await page.getByText("task-1 is acknowledged").click();
    await expect
      .poll(firstEntries)
      .toEqual(["1: term 1\ntask-1 ✓", "1: term 1\ntask-1", "1: term 2\ntask-2"]);

    await page.keyboard.press("End");
    await expect
      .poll(firstEntries)
      .toEqual(["1: term 1\ntask-1 ✓", "1: term 2\ntask-2", "1: term 2\ntask-2 ✓"]);

    await page.getByLabel("All steps").check();
    await page.getByText("n2 deletes task-1").click();
    await page.getByRole("button", { name: "Previous" }).click();
    await expect.poll(currentStep).toMatch(/n3 → n2 AppendEntries .*task-2@2/);
    await window.close();
  });

  test.each([
    ["light", 1280],
    ["dark", 390],
  ] as const)("is accessible and fits in %s mode at %i px", async (colorScheme, width) => {
    const window = await browser.openBlank({ colorScheme, viewport: { width, height: 800 } });
    await window.page.goto(url);
    await window.page.keyboard.press("End");

    expect(await window.accessibilityViolations()).toEqual([]);
    expect(await window.page.evaluate("document.documentElement.scrollWidth")).toBe(width);
    await window.close();
  });
});
