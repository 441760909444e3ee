// Tests a multi-step task on the dashboard: its timeline, its children, and actions on related tasks.
import { once } from "node:events";
import { describe, expect, onTestFinished, test } from "vitest";
import { createWorker } from "taskmesh/worker";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { StoppingOrders } from "../../support/stopping-orders.js";
import { chromiumPath, useDashboard } from "./dashboard-page.js";

const HOUR_MS = 3_600_000;

describe.skipIf(chromiumPath === undefined)("steps in a browser (needs chromium)", () => {
  const fixture = useDashboard({ nodes: 1 });

  test("shows steps, waits and children, and cancels and retries related tasks", async () => {
    const { http, ports } = fixture.mesh;
    await expect.poll(() => http.supportsVersion(SUPPORTED_VERSION)).toBe(true);
    const worker = createWorker({
      nodes: `127.0.0.1:${String(ports[1])}`,
      stopOnSignals: false,
      handlers: {
        order: async (_, ctx) => {
          await ctx.step("reserve", () => ({ shelf: 7 }));
          await ctx.step("charge", () => ({ receipt: "0123456789".repeat(10), currency: "EUR" }));
          await ctx.sleep("settle", 200);
          await ctx.waitForEvent("coupon", { timeoutMs: 200 });
          await ctx.submit("process", "invoice");
          await ctx.submit("sleep", { ms: HOUR_MS });
          await ctx.waitForEvent("approval", { timeoutMs: HOUR_MS });
        },
        pay: async (_, ctx) => {
          await ctx.step("reserve", () => 7);
          await ctx.step("charge", () => Promise.reject(new Error("declined")));
        },
        batch: async (_, ctx) => {
          await ctx.submit("sleep", { ms: HOUR_MS });
          await ctx.waitForChildren();
        },
      },
    });
    await worker.start();
    onTestFinished(() => worker.stop());
    const { id } = await http.submit({ type: "order" });
    const dependent = await http.submit({ type: "process", data: "survey", after: [id] });
    const window = await fixture.browser.open(`tasks/${id}`);
    const { page } = window;
    const timeline = page.getByRole("region", { name: "Steps and children" });
    const waitForRow = (hasText: RegExp) =>
      timeline.getByRole("listitem").filter({ hasText }).waitFor();

    await page.getByLabel("Status explanation").getByText('the event "approval"').waitFor();
    await waitForRow(/reserve step.*completed.*"shelf":7/);
    await waitForRow(/settle sleep.*completed/);
    await waitForRow(/coupon event.*timed out/);
    await waitForRow(/sleep child.*running/);
    await waitForRow(/approval event.*waiting.*times out in/);
    await timeline.getByText("1 completed, 1 unfinished").waitFor();
    await timeline.getByText("receipt").click();
    await timeline.getByText('"currency": "EUR"').waitFor();
    expect(await window.accessibilityViolations()).toEqual([]);

    await page.getByRole("button", { name: "Cancel with descendants" }).click();
    await page.getByRole("dialog").getByText("1 also cancelled, as a descendant").waitFor();
    await page.getByRole("dialog").getByRole("button", { name: "Cancel 1" }).click();
    await waitForRow(/sleep child.*cancelled/);
    await waitForRow(/approval event.*abandoned/);
    expect(await http.waitUntilFinished(dependent.id)).toMatchObject({ status: "cancelled" });
    await page.getByRole("button", { name: "Retry with dependents" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Retry all" }).click();
    await expect.poll(() => http.task(dependent.id)).toMatchObject({ status: "scheduled" });

    await timeline.getByRole("link", { name: "List all children" }).click();
    await page.getByRole("row").filter({ hasText: "invoice" }).waitFor();
    const unrelated = page.getByRole("row").filter({ hasText: "survey" });
    expect(await unrelated.count()).toBe(0);
    await page.getByRole("button", { name: `children of ${id}` }).click();
    await unrelated.waitFor();

    await window.goTo(`tasks/${(await http.submit({ type: "batch" })).id}`);
    await waitForRow(/children wait.*waiting/);
    await timeline.getByText("Children: 1 unfinished").waitFor();

    const payment = await http.submit({ type: "pay", maxAttempts: 3, backoff: { delayMs: 10 } });
    await window.goTo(`tasks/${payment.id}`);
    await waitForRow(/charge step.*failed.*3 failed tries.*Error: declined.*Retry from here/);
    await page.getByLabel("Status explanation").getByText('Step "charge" failed.').waitFor();
    expect(await timeline.getByRole("listitem").count()).toBe(2);
    expect((await page.getByRole("main").innerText()).match(/declined/g)).toHaveLength(1);
    await timeline.getByRole("button", { name: "Retry from here" }).first().click();
    await expect.poll(() => page.getByRole("dialog").getByRole("listitem").count()).toBe(2);
    await page.getByRole("button", { name: "Go back" }).click();
    await timeline.getByRole("button", { name: "Retry from here" }).last().click();
    await page.getByRole("button", { name: "Discard and retry" }).click();
    await expect.poll(async () => (await http.task(payment.id)).history).toHaveLength(2);
    await window.close();
  });

  test("leads from the overview to a stopped order, which is resolved by keyboard", async () => {
    const { http, ports } = fixture.mesh;
    const orders = await StoppingOrders.start(http, `127.0.0.1:${String(ports[1])}`);
    onTestFinished(() => orders.stop());
    const parent = await orders.run("checkout");
    const window = await fixture.browser.open(`tasks/${parent.id}`);
    const { page } = window;
    await page.getByText("Stopped child", { exact: true }).waitFor();

    await window.goTo("overview");
    const problem = page.getByRole("listitem").filter({ hasText: "Stopped task" });
    await problem.getByRole("link", { name: /"order" stopped: step "charge"/ }).click();
    await page.getByRole("button", { name: orders.chargeKeys[0] ?? "no key" }).waitFor();
    expect(await page.getByRole("button", { name: "Retry from here" }).count()).toBe(0);
    await page.getByRole("button", { name: "Resolve…" }).press("Enter");
    const dialog = page.getByRole("dialog", { name: 'Did "charge" take effect?' });
    await dialog.getByText("calls the step's undo").waitFor();
    expect(await window.accessibilityViolations()).toEqual([]);
    for (const key of ["Space", "Tab"]) await page.keyboard.press(key);
    await page.keyboard.type("ch_1");
    await dialog.getByRole("button", { name: "Resolve" }).press("Enter");
    await dialog.getByRole("alert").getByText("not valid JSON").waitFor();
    await dialog.getByLabel("result as JSON").fill('"ch_1"');
    await dialog.getByRole("button", { name: "Resolve" }).press("Enter");

    await page
      .getByRole("listitem")
      .filter({ hasText: /^reserve.*undone/ })
      .waitFor();
    expect(orders.effects).toEqual(["reserve", "refund ch_1", "release"]);
    await window.close();
  });

  test("shows an external worker, its tasks and their progress, and sends an event", async () => {
    const { http, ports } = fixture.mesh;
    await expect.poll(() => http.supportsVersion(SUPPORTED_VERSION)).toBe(true);
    const worker = createWorker({
      name: "reviewer",
      nodes: `127.0.0.1:${String(ports[1])}`,
      stopOnSignals: false,
      stopGraceMs: 0,
      handlers: {
        review: (_, ctx) => ctx.waitForEvent("sign/off", { timeoutMs: HOUR_MS }),
        scan: async (_, ctx) => {
          ctx.progress({ page: 3 });
          await once(ctx.signal, "abort");
        },
      },
    });
    await worker.start();
    onTestFinished(() => worker.stop());
    const { id } = await http.submit({ type: "review" });
    const window = await fixture.browser.open("mesh");
    const { page } = window;
    const name = new RegExp(`reviewer~.*PID ${process.pid}`);

    await page.getByRole("link", { name }).click();
    await page.getByText("Connected to").waitFor();
    await window.goTo("tasks");
    await window.addFilter("Worker");
    const label = await page.getByRole("option", { name }).innerText();
    await page.getByLabel("Worker").selectOption({ label });
    await page.getByText("1 found", { exact: true }).waitFor();
    await page.getByRole("gridcell", { name: "review", exact: true }).click();
    await page.getByRole("button", { name: "Send event…" }).click();
    await page.getByLabel("Value").fill('{"by": "ada"}');
    await page.getByRole("button", { name: "Send", exact: true }).click();

    expect(JSON.stringify((await http.waitUntilFinished(id)).result)).toContain('{"by":"ada"}');

    await window.goTo(`tasks/${(await http.submit({ type: "scan" })).id}`);
    await page.getByRole("region", { name: "Progress" }).getByText('"page": 3').waitFor();
    await worker.pause();
    await window.goTo("mesh");
    await page.getByRole("link", { name: /reviewer~.*1\/10 slots used paused/ }).waitFor();
    await window.close();
  });
});
