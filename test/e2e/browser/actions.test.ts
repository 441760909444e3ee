// Tests that the dashboard does what was confirmed, once, and shows what is true, while tasks keep arriving and running.
import { setTimeout as sleep } from "node:timers/promises";
import type { Page } from "playwright-core";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { createWorker, workflow } from "taskmesh/worker";
import type { HealthReport } from "../../../src/contract/resources/overview.js";
import type { TaskPage } from "../../../src/contract/resources/responses.js";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { waitFor } from "../../support/wait-for.js";
import { chromiumPath, useDashboard } from "./dashboard-page.js";

const HOUR_MS = 3_600_000;
const PRODUCER_INTERVAL_MS = 100;

const button = (page: Page, name: string | RegExp) =>
  page.getByRole("button", { name, exact: true });
const notice = (page: Page, text: string | RegExp) =>
  page.getByRole("status").getByText(text).waitFor();

describe.skipIf(chromiumPath === undefined)("a busy mesh in a browser (needs chromium)", () => {
  const fixture = useDashboard({
    config: { chaos: { enabled: true }, retries: { maxAttempts: 1 } },
  });
  const effects: string[] = [];
  const stopping = new AbortController();
  let stop = (): Promise<unknown> => Promise.resolve();

  beforeAll(async () => {
    const { http, ports } = fixture.mesh;
    await waitFor("the mesh has its version", () => http.supportsVersion(SUPPORTED_VERSION));
    const worker = createWorker({
      nodes: ports.slice(1, 4).map((port) => `127.0.0.1:${port}`),
      stopOnSignals: false,
      stopGraceMs: 0,
      handlers: {
        work: () => "done",
        call: ({ data }) =>
          Promise.reject(new Error(`Request failed with status code ${String(data)}`)),
        approval: (_, ctx) => ctx.waitForEvent("approve", { timeoutMs: HOUR_MS }),
        order: workflow(async (_, ctx) => {
          await ctx.step("charge", () => effects.push("charge"), {
            undo: () => effects.push("refund"),
          });
          await ctx.step("ship", () => {
            if (effects.length === 1) throw new Error("out of stock");
          });
        }),
      },
    });
    await worker.start();
    const produce = async (): Promise<void> => {
      while (!stopping.signal.aborted) {
        // Some tests make the mesh unavailable.
        void http.submit({ type: "work", queue: "traffic" }).catch(() => undefined);
        await sleep(PRODUCER_INTERVAL_MS);
      }
    };
    const producer = produce();
    stop = () => Promise.all([producer, worker.stop()]);
  }, 60_000);
  afterAll(async () => {
    stopping.abort();
    await stop();
  }, 60_000);

  async function open(view: string, timezoneId = "UTC"): Promise<Page> {
    const window = await fixture.browser.open(view, { timezoneId });
    onTestFinished(() => window.close());
    return window.page;
  }

  async function submitMany(count: number, task: object): Promise<string[]> {
    const { results } = await fixture.mesh.http.expectOk<{ results: { task: { id: string } }[] }>(
      "POST",
      "/tasks/batch?atomic=true",
      Array.from({ length: count }, () => ({ type: "work", ...task })),
    );
    return results.map((result) => result.task.id);
  }

  async function finishMany(count: number, task: object): Promise<string[]> {
    const ids = await submitMany(count, task);
    for (const id of ids) await fixture.mesh.http.waitUntilFinished(id);
    return ids;
  }

  const idsOf = async (query: string): Promise<string[]> =>
    (await fixture.mesh.http.expectOk<TaskPage>("GET", `/tasks?${query}`)).tasks
      .map(({ id }) => id)
      .sort();

  async function actOnAll(page: Page, action: string): Promise<void> {
    await button(page, "Select all matching").click();
    await button(page, action).click();
  }

  test("deletes only the counted tasks, and says why it skips others", async () => {
    const [needed = ""] = await finishMany(5, { queue: "deleted" });
    await submitMany(1, { after: [needed], delayMs: HOUR_MS });
    const page = await open("tasks?queue=deleted&status=completed");
    await actOnAll(page, "Delete…");
    await page
      .getByRole("dialog", { name: "Delete 4 tasks?" })
      .getByText("1 skipped: still needed")
      .waitFor();

    const later = await finishMany(7, { queue: "deleted" });
    await button(page, "Delete 4").click();

    await notice(page, "4 tasks deleted.");
    expect(await idsOf("queue=deleted")).toEqual([needed, ...later].sort());
  });

  test("cancels 1,249 of 1,250 tasks across the loss of the leader, and names their dependents", async () => {
    const { mesh } = fixture;
    const waiting = { queue: "cancelled", delayMs: HOUR_MS };
    const ids = await submitMany(1_250, waiting);
    await submitMany(6, { after: [ids[0]] });
    const [spared = "", started = ""] = ids.toReversed();
    const page = await open("tasks?queue=cancelled");
    await button(page, "Select all matching").click();
    await page.getByLabel(`Select ${spared}`).click();
    await button(page, "Cancel…").click();
    await page.getByRole("dialog").getByText("6 also cancelled").waitFor();

    const later = await submitMany(25, waiting);
    await mesh.http.expectOk("PATCH", `/tasks/${started}`, { delayMs: 0 });
    await mesh.http.waitUntilFinished(started);
    const leader = await mesh.leaderId();
    const sleeping = await submitMany(9, { type: "sleep", data: { ms: HOUR_MS } });
    await waitFor(
      "the leader runs tasks",
      async () => (await idsOf(`status=running&worker=${leader}`)).length > 0,
    );
    // The leader dies between the two pages of the action.
    let pages = 0;
    await page.route("**/tasks/actions", async (route) => {
      if (++pages === 2)
        await mesh.http.expectOk("POST", `/chaos/nodes/${await mesh.leaderId()}`, {
          action: "kill",
        });
      await route.continue();
    });
    await button(page, /^Cancel 1.249$/).click();

    await notice(page, /1.248 tasks cancelled. 6 also cancelled.* 1 skipped: not in a state/);
    expect(await idsOf("queue=cancelled&status=scheduled")).toEqual([spared, ...later].sort());
    await page.goto(page.url().replace(/#.*/, "#/workers"));
    await page.getByRole("row", { name: new RegExp(`^${leader} .*stopped 0 /`) }).waitFor();
    await mesh.http.expectOk("POST", "/tasks/actions", { action: "cancel", ids: sleeping });
    await button(page, "Heal all").click();
    await mesh.waitUntilHealthy();
  }, 120_000);

  test("retries one status code's dead letters, but none that have died again meanwhile", async () => {
    const { http } = fixture.mesh;
    const [again = ""] = await finishMany(3, { type: "call", data: 503 });
    const [denied = ""] = await finishMany(1, { type: "call", data: 401 });
    const page = await open("dead-letters");
    await page.getByRole("gridcell", { name: "status code 503" }).click();
    await button(page, "Retry these…").click();
    await button(page, "Retry 3").waitFor();

    await http.expectOk("POST", `/tasks/${again}/retry`);
    await http.waitUntilFinished(again);
    await button(page, "Retry 3").click();

    await notice(page, "2 tasks retried. 1 skipped");
    expect((await http.task(again)).history).toHaveLength(2);
    expect((await http.task(denied)).history).toHaveLength(1);
  });

  test("lists the steps that a retry repeats after a refund, and keeps the refund", async () => {
    const [id = ""] = await finishMany(1, { type: "order" });
    const page = await open(`tasks/${id}`);
    const refund = page.getByRole("listitem").filter({ hasText: "undo:charge" });
    const listed = page.getByRole("dialog").getByRole("listitem");

    await button(page, "Retry").click();
    await expect.poll(() => listed.allInnerTexts()).toEqual(["charge"]);
    await button(page, "Go back").click();
    await page.getByRole("button", { name: "Retry from here" }).first().click();
    await expect.poll(() => listed.allInnerTexts()).toEqual(["charge", "ship"]);
    await button(page, "Discard and retry").click();

    await refund.getByText("before a retry").waitFor();
    await page.getByRole("heading", { name: "Rollback" }).waitFor();
    await expect.poll(() => effects).toEqual(["charge", "refund", "charge"]);
  });

  test("a double click takes effect once, and a paused interval keeps its times", async () => {
    const { http } = fixture.mesh;
    const task = { type: "work", queue: "clicked" };
    await http.expectOk("PUT", "/schedules/hourly", { everyMs: HOUR_MS, task, paused: true });
    const page = await open("schedules/hourly");
    const next = page.getByRole("list", { name: "Next occurrences" }).locator("time").first();
    const nextAt = await next.getAttribute("datetime");

    await button(page, "Resume").click();
    await button(page, "Pause").hover();
    // The second click of a double click, on a mesh that has responded before it.
    await page.mouse.down({ clickCount: 2 });
    await page.mouse.up({ clickCount: 2 });
    await button(page, "Run now").dblclick();

    await page.getByRole("heading", { name: "Completed" }).waitFor();
    expect(await idsOf("queue=clicked")).toHaveLength(1);
    expect(await http.expectOk("GET", "/schedules/hourly")).toMatchObject({
      paused: false,
      nextAt,
    });
  });

  test("submitting again after a lost response creates no second task", async () => {
    const page = await open("tasks/new?type=work");
    await page.getByText("keys and retention").click();
    await page.getByLabel("Queue", { exact: true }).fill("lost");
    await page.route("**/tasks", (route) => route.fetch().then(() => route.abort()), { times: 1 });

    await button(page, "Submit").click();
    await page.getByRole("alert").getByText("may have taken effect").waitFor();
    await button(page, "Submit").click();

    await page.getByRole("heading", { name: "Completed" }).waitFor();
    expect(await idsOf("queue=lost")).toHaveLength(1);
  });

  test("repeating a retry after a lost response runs nothing again", async () => {
    const { http } = fixture.mesh;
    const ids = await finishMany(3, { type: "call", data: 500, queue: "repeated" });
    const [id = ""] = ids;
    const page = await open("tasks?queue=repeated");
    const loseResponse = async (pattern: string, name: string): Promise<void> => {
      await page.route(pattern, (route) => route.fetch().then(() => route.abort()), { times: 1 });
      await button(page, name).click();
      await notice(page, "may have taken effect");
      for (const one of ids) await http.waitUntilFinished(one);
    };
    const runs = () => Promise.all(ids.map(async (one) => (await http.task(one)).history.length));

    await actOnAll(page, "Retry…");
    await loseResponse("**/tasks/actions", "Retry 3");
    await button(page, "Retry…").click();
    await notice(page, "There is nothing to retry. This omits");
    expect(await runs()).toEqual([2, 2, 2]);

    await page.getByRole("link", { name: id }).click();
    await loseResponse("**/retry?*", "Retry");
    // Another view replaces the button, as does a task that runs for a while.
    await page.goBack();
    await page.getByRole("link", { name: id }).click();
    await button(page, "Retry").click();
    await notice(page, "Task retried.");
    expect(await runs()).toEqual([3, 2, 2]);
  });

  test("a task's dialogs name its dependents, and do no more than they have shown", async () => {
    const { http } = fixture.mesh;
    const [id = ""] = await submitMany(1, { delayMs: HOUR_MS });
    await submitMany(4, { after: [id] });
    const page = await open(`tasks/${id}`);
    const dialog = page.getByRole("dialog");

    await button(page, "Cancel…").click();
    await dialog.getByText("4 also cancelled").waitFor();
    await submitMany(1, { after: [id] });
    await button(page, "Cancel 1").click();
    await dialog.getByText("5 also cancelled").waitFor();
    await button(page, "Cancel 1").click();
    await notice(page, "1 task cancelled. 5 also cancelled");

    await button(page, "Retry with dependents").click();
    await dialog.getByText("5 also retried").waitFor();
    await http.expectOk("POST", `/tasks/${id}/retry`);
    await http.expectOk("DELETE", `/tasks/${id}`);
    await button(page, "Retry all").click();
    await notice(page, "has finished again since you read it");
    expect(await idsOf(`status=cancelled&id=${id}`)).toEqual([id]);
  });

  test("the forms do not undo a colleague's edit, even one that overtakes the request", async () => {
    const { http } = fixture.mesh;
    const [id = ""] = await submitMany(1, { data: "first", delayMs: HOUR_MS });
    const page = await open(`tasks/${id}`);
    await button(page, "Edit…").click();
    await page.getByLabel("Data, as JSON").fill('"mine"');
    await page.route(
      "**/*ifRevision*",
      (route) =>
        http.expectOk("PATCH", `/tasks/${id}`, { data: "theirs" }).then(() => route.continue()),
      { times: 1 },
    );
    for (const problem of ["has changed since revision", 'its data is "theirs"']) {
      await button(page, "Save").click();
      await page.getByRole("alert").getByText(problem).waitFor();
      expect((await http.task(id)).data).toBe("theirs");
    }
    await button(page, "Save").click();
    await notice(page, "Task saved.");
    expect((await http.task(id)).data).toBe("mine");

    const put = (cron: string) =>
      http.expectOk("PUT", "/schedules/shared", { cron, task: { type: "work" } });
    await put("0 3 1 1 *");
    await page.goto(page.url().replace(/#.*/, "#/schedules/shared"));
    await button(page, "Change").click();
    await put("0 4 1 1 *");
    await button(page, "Save").click();
    await page.getByRole("alert").getByText('it runs at "0 4 1 1 *"').waitFor();
    expect(await http.expectOk("GET", "/schedules/shared")).toMatchObject({ cron: "0 4 1 1 *" });
    await http.expectOk("POST", "/schedules/shared/pause");
    await button(page, "Save").click();
    await notice(page, "shared is saved.");
    expect(await http.expectOk("GET", "/schedules/shared")).toMatchObject({
      cron: "0 3 1 1 *",
      paused: true,
    });
  });

  test("asks for a unit and for an event's value, and shows times in the browser's zone", async () => {
    const runAtMs = Date.now() + 48 * HOUR_MS;
    const [id = ""] = await submitMany(1, { runAt: new Date(runAtMs).toISOString() });
    const page = await open(`tasks/${id}`, "Asia/Kolkata");
    const localMs = runAtMs + 5.5 * HOUR_MS;
    const local = new Date(localMs).toISOString().replace("T", " ").slice(0, -1);
    await page.getByLabel("Status explanation").getByText(local).waitFor();
    await page.getByLabel("Submitted with").getByText(local).waitFor();

    await button(page, "Edit…").click();
    await page.getByLabel("Start in").fill("30");
    await button(page, "Save").click();
    await page.getByRole("alert").getByText("with a unit").waitFor();

    const [waiting = ""] = await submitMany(1, { type: "approval" });
    await page.goto(page.url().replace(id, waiting));
    await button(page, "Send event…").click();
    await button(page, "Send").click();
    await page.getByRole("alert").getByText("Enter the value").waitFor();
  });

  test("takes pasted IDs and a typed time, and retries cancelled tasks", async () => {
    const ids = await submitMany(12, { delayMs: HOUR_MS });
    await fixture.mesh.http.expectOk("POST", "/tasks/actions", { action: "cancel", ids });
    const page = await open("tasks?from=2020-01-31T12:00:00Z");
    await page.getByLabel("from", { exact: true }).focus();
    for (const key of ["Tab", "Tab", "Tab", "0", "9", "3", "0"]) await page.keyboard.press(key);
    await page.waitForURL(/from=2020-01-31T21%3A30/);

    await button(page, "Add filter").click();
    await button(page, "Task IDs").click();
    await page.keyboard.insertText(ids.join("\n"));
    await page.keyboard.press("Enter");
    await page.getByText("12 found", { exact: true }).waitFor();
    await actOnAll(page, "Retry…");
    await button(page, "Retry 12").click();
    await notice(page, "12 tasks retried.");
  });

  test("Back closes a confirmation and restores the position in the list", async () => {
    const ids = await submitMany(400, { queue: "long", delayMs: HOUR_MS });
    const page = await open("tasks?queue=long");
    const link = page.getByRole("link", { name: ids[50] ?? "" });
    await page.getByRole("grid").hover();
    await waitFor("the row is rendered", async () => {
      await page.mouse.wheel(0, 600);
      return (await link.count()) > 0;
    });
    await link.click();
    await button(page, "Cancel…").click();
    await page.getByRole("dialog").waitFor();

    await page.goBack();

    await link.waitFor();
    expect(await page.getByRole("dialog").count()).toBe(0);
  });

  test("marks stale data while Redis is unavailable, and can still resume a queue", async () => {
    const { http } = fixture.mesh;
    await http.expectOk("PUT", "/queues/slow", { rate: { count: 100, perMs: 90_000 } });
    const page = await open("queues/slow");
    const stale = page.getByRole("region", { name: "Stale data" });
    await page.getByText("100 in 1m30s").waitFor();
    await button(page, "Pause slow").waitFor();
    const { pid } = fixture.mesh.redis();

    process.kill(pid, "SIGSTOP");
    try {
      await stale.waitFor();
      expect(await page.getByText("live", { exact: true }).count()).toBe(0);
      await button(page, "Pause slow").click();
      await page.getByRole("dialog").getByRole("button", { name: "Pause" }).click();
      await button(page, "Resume slow").click();
      await notice(page, "Resumed slow.");
      for (const view of ["Tasks", "Dead letters", "Overview"]) {
        await page.getByRole("link", { name: view, exact: true }).click();
        await page.getByRole("heading", { name: view }).waitFor({ state: "attached" });
        await stale.waitFor();
      }
    } finally {
      process.kill(pid, "SIGCONT");
    }
    await stale.waitFor({ state: "detached" });
    await fixture.mesh.waitUntilHealthy();
  }, 120_000);

  test("opens a queue that is beyond the first thousand", async () => {
    const tasks = Array.from({ length: 1_000 }, (_, at) => ({ type: "work", queue: `a${at}` }));
    await fixture.mesh.http.expectOk("POST", "/tasks/batch?atomic=true", tasks);
    const page = await open("queues/traffic");
    await page.getByText("These are the first").waitFor();
    await button(page, "Change limits").waitFor();
  });

  test("healing the intact direction of a link reports the remaining fault", async () => {
    await fixture.mesh.http.expectOk("PUT", "/chaos/links", {
      from: "n1",
      to: "n2",
      both: false,
      delayMs: 1,
    });
    const page = await open("mesh/n1~n2");
    await page.getByRole("region", { name: "Injected faults" }).waitFor();
    await page.getByRole("radio", { name: "n2 → n1" }).check();
    await button(page, "Heal").click();
    await notice(page, "n1 → n2 still has a fault");
    await fixture.mesh.http.expectOk("DELETE", "/chaos");
  });

  // It leaves the mesh without a majority.
  test("warns that a drain leaves no spare voter, and agrees with GET /health once one is lost", async () => {
    const { mesh } = fixture;
    const leader = await mesh.leaderId();
    const [drained = "", killed = ""] = mesh.nodeIds.filter((id) => id !== leader);
    const page = await open("workers");
    await button(page, `Drain ${drained}`).click();
    await page.getByRole("dialog").getByText("none can fail without an outage").waitFor();
    await page.getByRole("dialog").getByRole("button", { name: "Drain" }).click();
    await page.getByRole("row", { name: new RegExp(`${drained}.*learner`) }).waitFor();

    await submitMany(20, { type: "sleep", data: { ms: HOUR_MS } });
    await page.getByRole("row", { name: new RegExp(`^${killed} .*active [1-9]`) }).waitFor();

    await mesh.http.expectOk("POST", `/chaos/nodes/${killed}`, { action: "kill" });
    await page.getByRole("row", { name: new RegExp(`^${killed} .*stopped 0 /`) }).waitFor();
    await page.getByRole("link", { name: "Health", exact: true }).click();

    await page.getByRole("heading", { name: "Unhealthy: tasks cannot be submitted" }).waitFor();
    await page.getByRole("row", { name: /Leader.*warning/ }).waitFor();
    await page.getByRole("row", { name: /Workers.*warning/ }).waitFor();
    const { status } = (await (
      await page.request.get(`${mesh.http.url}/health`)
    ).json()) as HealthReport;
    expect(status).toBe("unhealthy");
    await mesh.http.expectOk("DELETE", "/chaos");
  }, 120_000);
});
