// Runs the multi-tenant document service with its printed commands, its mock provider and a real browser.
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { describe, expect, onTestFailed, onTestFinished, test } from "vitest";
import { connect } from "taskmesh/client";
import { packageRoot } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { chromiumPath, useDashboard } from "../browser/dashboard-page.js";
import { PythonPackage, RUN_TIMEOUT_MS } from "../languages/python-package.js";
import { codeBlocks } from "./code-blocks.js";
import { ShellCommand } from "./shell-command.js";

const PAGE = "recipes/documents.md";
const SLOW = { timeout: 60_000 };
const folder = path.join(packageRoot, "docs/examples/documents");
const python = new PythonPackage();

const pagesOf = (count: number, words: number): string[] =>
  Array.from({ length: count }, (_, n) => `page ${n} has ${"many ".repeat(words)}words`);

test("the recipe quotes its programs", () => {
  const linesOf = (text: string): string[] => text.split("\n").map((line) => line.trim());
  const files = readdirSync(folder).filter((name) => /\.(ts|py)$/.test(name));
  const source = files.flatMap((name) => linesOf(readFileSync(path.join(folder, name), "utf8")));
  const quoted = ["js", "python"].flatMap((language) =>
    codeBlocks(PAGE, language).flatMap(linesOf),
  );

  expect(quoted.length).toBeGreaterThan(5);
  expect(quoted.filter((line) => !source.includes(line))).toEqual([]);
});

describe.skipIf(chromiumPath === undefined)("the document service (needs chromium)", () => {
  const fixture = useDashboard({ nodes: 1 });

  test("serves a small tenant next to an import", { timeout: RUN_TIMEOUT_MS }, async (context) => {
    python.skipIfMissing(context);
    const [port, providerPort] = await freePorts(2);
    const nodes = `127.0.0.1:${fixture.mesh.ports[1]}`;
    const env = {
      TASKMESH_NODES: nodes,
      PORT: String(port),
      PROVIDER_PORT: String(providerPort),
      PATH: `${path.dirname(python.interpreter)}:${process.env["PATH"]}`,
      PYTHONDONTWRITEBYTECODE: "1",
    };
    const commands = codeBlocks(PAGE, "sh").join("").trim().split("\n");
    const programs = commands.map((line) => new ShellCommand(`exec ${line}`, folder, env));
    const [provider, , service] = programs as [ShellCommand, ShellCommand, ShellCommand];
    onTestFailed(() => void process.stderr.write(programs.map(({ output }) => output).join("\n")));
    await Promise.all([provider, service].map((one) => one.waitForOutput("listening")));
    const client = await connect({ nodes });
    onTestFinished(() => client.close());
    const workers = async () => JSON.stringify(await fixture.mesh.http.workers());
    await expect.poll(workers, SLOW).toContain("summarize");

    const send = async (url: string, body?: unknown, method = "POST") => {
      const request = { method, body: JSON.stringify(body) };
      const response = await fetch(new URL(url, `http://127.0.0.1:${port}`), request);
      expect(response.status, await response.clone().text()).toBe(200);
      return response.text();
    };
    const addDocument = async (tenant: string, pages: string[]) => {
      const { url } = JSON.parse(await send(`/${tenant}/documents`, { pages })) as { url: string };
      return { url: `http://127.0.0.1:${port}${url}`, id: path.basename(url) };
    };
    const count = (status: "pending" | "running") => async () =>
      (await client.queues.get("pages")).counts?.[status];
    const runningOf = (key: string) => async () => (await client.keys.get(key)).running;

    // A plan that changes applies to the import's backlog.
    const large = await addDocument("acme", pagesOf(2_000, 100));
    await expect.poll(count("pending"), SLOW).toBeGreaterThan(1_800);
    expect(await count("running")()).toBeLessThanOrEqual(2);
    await send("/acme/plan", { plan: "pro" });
    await expect.poll(count("running"), SLOW).toBeGreaterThan(4);
    await expect.poll(() => provider.output, SLOW).toContain("embedded 50");

    // The small tenant's page streams, survives a reload, and finishes long before the import.
    const { page } = await fixture.browser.openBlank();
    const paragraphs = async () => (await page.locator("p").allInnerTexts()).sort();
    const small = await addDocument("bolt", pagesOf(9, 100));
    await page.goto(small.url);
    await expect.poll(paragraphs, SLOW).not.toEqual([]);
    await send("/bolt/plan", { plan: "suspended" });
    await expect.poll(runningOf("bolt"), SLOW).toBe(0);
    const beforeReload = await paragraphs();
    await page.route("**/events?after=", (route) => route.fulfill({ status: 502 }), { times: 1 });
    await page.reload();
    await expect
      .poll(async () => (await paragraphs()).length, SLOW)
      .toBeGreaterThanOrEqual(beforeReload.length);
    await send("/bolt/plan", { plan: "free" });
    await expect.poll(() => page.locator("output").innerText(), SLOW).toBe("completed");
    expect(await paragraphs()).toEqual(pagesOf(9, 0).map((_, n) => `PAGE ${n} HAS MANY MANY`));
    expect((await client.get(large.id)).finishedAt).toBeNull();
    expect((await fetch(`${small.url.replace("bolt", "acme")}/events`)).status).toBe(400);

    // The limit has kept within the provider's quota. A 429 that another application causes blocks it.
    expect(provider.output).not.toContain("429");
    await send(`http://127.0.0.1:${providerPort}/use`, 10_000);
    await expect
      .poll(async () => (await client.limits.get("llm")).blockedUntil, SLOW)
      .not.toBeNull();
    const completed = async () => (await client.queues.get("pages")).counts?.completed ?? 0;
    await expect.poll(completed, SLOW).toBeGreaterThan((await completed()) + 40);
    expect((await client.queues.get("pages")).counts?.dead).toBe(0);

    // The import's tenant leaves with all of its tasks.
    expect(JSON.parse(await send("/acme", undefined, "DELETE"))).toEqual({
      tasks: 4_001,
      schedules: 0,
    });

    // A page that dies ends its document, cancels the rest and raises one alert.
    const failing = await addDocument("cove", ["a FORBIDDEN page", ...pagesOf(200, 100)]);
    await service.waitForOutput("cove: a page has failed");
    await expect.poll(count("pending"), SLOW).toBe(0);
    expect((await client.get(failing.id)).children?.cancelled).toBeGreaterThan(100);
    expect(service.output.match(/^cove: /gm)).toHaveLength(1);
  });
});
