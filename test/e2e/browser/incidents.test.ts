// Tests that the cause of each incident is at most two clicks from the landing page.
import type { Locator, Page } from "playwright-core";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { chromiumPath, type DashboardWindow, useDashboard } from "./dashboard-page.js";
import { HOUR_MS, stageIncidents } from "./incidents.js";

describe.skipIf(chromiumPath === undefined)("incidents in a browser (needs chromium)", () => {
  const fixture = useDashboard({ nodes: 1 });
  let window: DashboardWindow;
  let page: Page;
  beforeAll(async () => {
    window = await fixture.browser.open("", { hasTouch: true, timezoneId: "Asia/Kolkata" });
    page = window.page;
    await page.getByText("Nothing right now.").waitFor();
    await page.getByText("No tasks yet.").waitFor();
    await stageIncidents(fixture.mesh);
    await page.reload();
  });
  beforeEach(() => window.goTo(""));
  afterAll(() => window.close());

  const openProblem = (hasText: RegExp): Promise<void> =>
    page
      .getByRole("region", { name: "Needs attention" })
      .getByRole("listitem")
      .filter({ hasText })
      .getByRole("link")
      .first()
      .click();
  const dayChart = (): Locator => page.getByRole("figure", { name: "Tasks per 10m" });
  const typeTotals = (): Locator =>
    page.getByRole("grid", { name: "Totals by type" }).getByRole("row");
  const param = (name: string): string | null =>
    new URLSearchParams(page.url().split("?")[1]).get(name);

  async function pointAt(hoursAgo: number): Promise<{ x: number; y: number }> {
    const plot = dayChart().locator(".u-over");
    await page.getByRole("link", { name: "children: 1" }).waitFor();
    await typeTotals().first().waitFor({ state: "detached" });
    await page.locator(".charts[aria-busy=false]").waitFor();
    await plot.scrollIntoViewIfNeeded();
    const { x = 0, y = 0, width = 0 } = (await plot.boundingBox()) ?? {};
    return { x: x + width * (1 - hoursAgo / 24), y: y + 30 };
  }

  test("dead workers: the page shows which one left and how", async () => {
    await openProblem(/^No worker.*mail/);

    const departed = page.getByRole("grid", { name: "Departed workers" }).getByRole("row");
    await departed.filter({ hasText: /shop.*crashed/ }).waitFor();
    expect(await departed.filter({ hasText: "billing" }).count()).toBe(0);
  });

  test("the header and the Health view report the missing worker", async () => {
    await page
      .getByRole("banner")
      .getByRole("link", { name: /no worker/ })
      .click();

    await page.getByRole("row", { name: /^Workers warning/ }).waitFor();
  });

  test("a failing deploy: the page shows the stack trace", async () => {
    await openProblem(/^New error.*charge/);

    await page
      .getByRole("region", { name: "Error" })
      .filter({ hasText: /PAYMENT_URL is not set\s+at .*shop-application/ })
      .waitFor();
  });

  test("a stuck flow: the page shows the child that blocks it", async () => {
    await openProblem(/^Stuck flow/);
    await page.getByRole("heading", { name: /invoice/ }).waitFor();
    await page
      .getByRole("link", { name: /render-pdf/ })
      .first()
      .click();

    await page
      .getByRole("region", { name: "Error" })
      .getByText("the font is missing")
      .first()
      .waitFor();
  });

  test("a failing schedule: the page shows its runs and their error", async () => {
    await openProblem(/^Failing schedule/);

    const runs = page.getByRole("region", { name: "Recent runs" });
    await runs.getByText("the disk is full").waitFor();
    expect(await runs.getByText("dead", { exact: true }).count()).toBe(3);
  });

  test("a spike eight hours ago: the page shows its type, and links to its tasks", async () => {
    const { x, y } = await pointAt(8);
    await page.mouse.click(x, y);

    expect(await typeTotals().nth(1).innerText()).toMatch(/^import-csv\s+9,000\s+9,000\s+2,400/);
    const range = [param("from"), param("to")];
    await page.getByRole("link", { name: "finished" }).click();
    await page
      .getByText(/No task.* match/)
      .first()
      .waitFor();
    expect([param("finishedFrom"), param("finishedTo")]).toEqual(range);
  });

  test.for(["mouse", "touch", "keyboard"])("a range is selected by %s", async (device) => {
    const [start, end] = [await pointAt(6.5), await pointAt(8.7)];
    if (device === "mouse") {
      await page.mouse.move(start.x, start.y);
      await page.mouse.down();
      await page.mouse.move(end.x, end.y);
      await page.mouse.up();
    } else if (device === "touch") {
      const session = await page.context().newCDPSession(page);
      await session.send("Input.dispatchTouchEvent", { type: "touchStart", touchPoints: [start] });
      await session.send("Input.dispatchTouchEvent", { type: "touchMove", touchPoints: [end] });
      await session.send("Input.dispatchTouchEvent", { type: "touchEnd", touchPoints: [] });
    } else {
      for (const key of ["End", "PageDown", "PageDown", "PageDown", "Shift+PageDown", "Enter"])
        await dayChart().getByRole("slider").press(key);
    }

    await typeTotals().getByText("import-csv").waitFor();
    const spanMs = Date.parse(param("to") ?? "") - Date.parse(param("from") ?? "");
    expect(spanMs / HOUR_MS).toBeCloseTo(2.3, 0);
  });

  test("a typed range is in local time, and an invalid one names its field", async () => {
    const show = async (from: string, to: string): Promise<void> => {
      await page.getByLabel("From", { exact: true }).fill(from);
      await page.getByLabel("To", { exact: true }).fill(to);
      await page.keyboard.press("Enter");
    };

    await show("2020-01-31 12:00", "soon");
    await page.getByRole("alert").getByText("“To” must be").waitFor();
    expect(param("from")).toBe("2020-01-31T06:30:00.000Z");
    await show("9h", "7h");
    await typeTotals().getByText("import-csv").waitFor();
  });

  test("a wait reason and a job scheduler link to their jobs", async () => {
    await page.getByRole("link", { name: "children: 1" }).click();
    await page.getByRole("grid", { name: "Tasks" }).getByText("invoice").waitFor();

    await window.goTo("schedules");
    await page.getByRole("row", { name: /^close-year billing/ }).click();
    await page.getByRole("grid", { name: "Tasks" }).getByText("close-year").first().waitFor();
  });

  test("only the Mesh view has the replay bar, and a link to a moment opens it", async () => {
    const replay = page.getByRole("button", { name: "Step back" });
    expect(await replay.count()).toBe(0);

    await window.goTo(`?at=${Date.now()}`);

    await replay.waitFor();
  });

  test("the Type filter has the recent types that no worker has declared", async () => {
    await window.goTo("tasks");

    await page.getByRole("combobox", { name: "Type" }).selectOption("import-csv");

    expect(param("type")).toBe("import-csv");
  });

  test("a group of dead jobs links to those of one name", async () => {
    await window.goTo("dead-letters");
    await page.getByRole("row", { name: /render-pdf/ }).click();
    await page.getByRole("link", { name: "render-pdf", exact: true }).click();

    await page.getByRole("grid", { name: "Tasks" }).getByText("render-pdf").waitFor();
    expect([param("status"), param("jobName")]).toEqual(["dead", "render-pdf"]);
  });

  test("long names do not widen a page on a phone", async () => {
    const { http } = fixture.mesh;
    const queue = "notifications_".repeat(4);
    await http.expectOk("POST", `/queues/${queue}/pause`);
    const data = { name: "SendDigest".repeat(20), data: {} };
    const { id } = await http.submit({ type: "bullmq:billing", queue, data });
    await page.setViewportSize({ width: 375, height: 800 });

    for (const [view, text] of [
      [`tasks/${id}`, /notifications_.* paused/],
      [`queues/${queue}`, queue],
      ["tasks", data.name],
      ["", queue],
    ] as const) {
      await window.goTo(view);
      await page.getByRole("main").getByText(text).first().waitFor();
      const overflow = await page.evaluate(
        "[...document.querySelectorAll('html, main')].map((one) => one.scrollWidth - one.clientWidth)",
      );
      expect(overflow, view).toEqual([0, 0]);
    }
  });
});
