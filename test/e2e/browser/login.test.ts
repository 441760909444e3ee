// Tests dashboard login on a mesh with tokens, and that forbidden actions are hidden.
import { afterAll, describe, expect, onTestFinished, test } from "vitest";
import { createWorker } from "taskmesh/worker";
import { TestTokens } from "../../support/tokens.js";
import { chromiumPath, WAIT_TIMEOUT_MS, useDashboard } from "./dashboard-page.js";

const tokens = new TestTokens();
const readerToken = tokens.add("reader", "read");
const operatorToken = tokens.add("operator", "read", "operate:mail");
afterAll(() => tokens.remove());

describe.skipIf(chromiumPath === undefined)(
  "the dashboard of a mesh with tokens (needs chromium)",
  () => {
    const fixture = useDashboard({
      nodes: 1,
      config: { access: { ...tokens.access, hidePayloads: true } },
      token: tokens.admin,
    });

    test(
      "shows nothing before login, and only permitted actions afterwards",
      async () => {
        const window = await fixture.browser.open("tasks");
        const { page } = window;
        const field = page.getByLabel("Token");
        const logIn = async (token: string): Promise<void> => {
          await field.fill(token);
          await page.getByRole("button", { name: "Log in" }).click();
        };

        expect(await page.getByRole("navigation").count()).toBe(0);
        expect(await window.accessibilityViolations()).toEqual([]);
        await logIn("taskmesh_none");
        await page.getByRole("alert").getByText("is unknown").waitFor();
        await logIn(readerToken);
        await page.getByRole("heading", { name: "Tasks" }).waitFor();
        await page.getByText("live", { exact: true }).waitFor();
        expect(await page.getByRole("link", { name: "Submit a task" }).count()).toBe(0);
        const [cookie] = await page.context().cookies();
        expect(cookie).toMatchObject({ httpOnly: true, sameSite: "Strict" });
        expect(cookie?.value).not.toContain(readerToken.slice(-20));
        expect(await page.evaluate("document.cookie")).toBe("");

        await page.getByRole("button", { name: /log out/ }).click();
        await field.waitFor();
        expect(await page.context().cookies()).toEqual([]);
        await logIn(operatorToken);
        await page.getByRole("link", { name: "Submit a task" }).waitFor();
        await window.close();
      },
      WAIT_TIMEOUT_MS * 4,
    );

    test(
      "hides a payload without the operate permission, but shows data that equals the placeholder",
      async () => {
        const { http } = fixture.mesh;
        const submit = (queue: string) => http.submit({ type: "process", queue, data: "(hidden)" });
        const [mailTask, reportTask] = [await submit("mail"), await submit("reports")];
        for (const [{ id }, expectedText] of [
          [mailTask, '"(hidden)"'],
          [reportTask, "Hidden: requires"],
        ] as const) {
          const window = await fixture.browser.open(`tasks/${id}`);
          const { page } = window;
          await page.getByLabel("Token").fill(operatorToken);
          await page.getByRole("button", { name: "Log in" }).click();
          await page.getByRole("region", { name: "Data" }).getByText(expectedText).waitFor();
          await window.close();
        }
      },
      WAIT_TIMEOUT_MS * 4,
    );

    test("offers a reader no retry from a step", async () => {
      const { http, ports } = fixture.mesh;
      const worker = createWorker({
        nodes: `127.0.0.1:${String(ports[1])}`,
        token: tokens.admin,
        stopOnSignals: false,
        handlers: {
          pay: (_, ctx) => ctx.step("charge", () => Promise.reject(new Error("declined"))),
        },
      });
      await worker.start();
      onTestFinished(() => worker.stop());
      const { id } = await http.submit({ type: "pay", maxAttempts: 1 });
      await http.waitUntilFinished(id);
      const window = await fixture.browser.open(`tasks/${id}`);
      await window.page.getByLabel("Token").fill(readerToken);
      await window.page.getByRole("button", { name: "Log in" }).click();

      await window.page.getByText("1 failed try").waitFor();
      expect(await window.page.getByRole("button", { name: /^Retry/ }).count()).toBe(0);
      await window.close();
    });

    test("a session cookie does not authorize cross-origin writes", async () => {
      const { url } = fixture.mesh.http;
      const login = await fetch(`${url}/session`, {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ token: tokens.admin }),
      });
      const [cookie = ""] = (login.headers.get("set-cookie") ?? "").split(";");
      const pauseQueue = async (headers: Readonly<Record<string, string>>): Promise<number> => {
        const request = { method: "POST", headers: { cookie, ...headers } };
        return (await fetch(`${url}/queues/mail/pause`, request)).status;
      };

      expect((await fetch(`${url}/queues`, { headers: { cookie } })).status).toBe(200);
      expect(await pauseQueue({})).toBe(401);
      expect(await pauseQueue({ origin: "https://elsewhere.example" })).toBe(403);
      expect(await pauseQueue({ origin: "null" })).toBe(403);
      expect(await pauseQueue({ origin: url })).toBe(200);
    });
  },
);
