// Drives the dashboard in a real Chromium. Any page error fails the test.
import { accessSync, constants } from "node:fs";
import path from "node:path";
import axe, { type AxeResults } from "axe-core";
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { afterAll, beforeAll, expect } from "vitest";
import { MeshProcess, type MeshProcessOptions } from "../../support/mesh-process.js";

/** In order of preference. The headless shell is the same engine, but renders no toolbars for each window. */
const BROWSER_NAMES = [
  "chromium-headless-shell",
  "chromium",
  "chromium-browser",
  "google-chrome",
  "google-chrome-stable",
];

/** The path of a browser on PATH. If it is undefined, the tests are skipped. */
export const chromiumPath = BROWSER_NAMES.flatMap((name) =>
  (process.env["PATH"] ?? "").split(path.delimiter).map((folder) => path.join(folder, name)),
).find(isExecutable);

const AXE_RULES = ["wcag2a", "wcag2aa", "wcag21aa", "wcag22aa", "best-practice"];

/** How long an element may take to appear, even on a busy machine. */
export const WAIT_TIMEOUT_MS = 30_000;

export class DashboardBrowser {
  readonly #browser: Browser;
  readonly #address: string;

  private constructor(browser: Browser, address: string) {
    this.#browser = browser;
    this.#address = address;
  }

  /** @param address the gateway's URL */
  static async start(address: string): Promise<DashboardBrowser> {
    const browser = await chromium.launch({
      executablePath: chromiumPath ?? "chromium",
      // Chromium's sandbox does not work as root, and containers have little shared memory. No page needs a GPU.
      args: ["--no-sandbox", "--disable-dev-shm-usage", "--disable-gpu"],
      timeout: WAIT_TIMEOUT_MS,
    });
    return new DashboardBrowser(browser, address);
  }

  /** Opens a view, such as "workers" or "tasks?status=dead", in a new window. */
  async open(view: string, options: BrowserContextOptions = {}): Promise<DashboardWindow> {
    const window = await this.openBlank(options);
    await window.goTo(view);
    return window;
  }

  /** Opens a window without loading a page. */
  async openBlank(options: BrowserContextOptions = {}): Promise<DashboardWindow> {
    const context = await this.#browser.newContext({
      viewport: { width: 1280, height: 800 },
      acceptDownloads: true,
      ...options,
    });
    context.setDefaultTimeout(WAIT_TIMEOUT_MS);
    return new DashboardWindow(await context.newPage(), this.#address);
  }

  close(): Promise<void> {
    return this.#browser.close();
  }
}

/** A mesh and a browser shared by a test group. Both are set before the first test. */
export interface DashboardFixture {
  readonly mesh: MeshProcess;
  readonly browser: DashboardBrowser;
}

/** Starts a mesh and a browser before a group's tests, and stops them afterwards. */
export function useDashboard(options: MeshProcessOptions): DashboardFixture {
  const fixture: { mesh?: MeshProcess; browser?: DashboardBrowser } = {};
  beforeAll(async () => {
    fixture.mesh = await MeshProcess.start(options);
    fixture.browser = await DashboardBrowser.start(fixture.mesh.http.url);
  }, 120_000);
  afterAll(async () => {
    await fixture.browser?.close();
    await fixture.mesh?.close();
  }, 60_000);
  return fixture as DashboardFixture;
}

export class DashboardWindow {
  readonly page: Page;
  readonly #address: string;
  readonly #errors: string[] = [];

  constructor(page: Page, address: string) {
    this.page = page;
    this.#address = address;
    page.on("pageerror", (error) => this.#errors.push(error.stack ?? error.message));
    page.on("console", (message) => {
      // Policy violations are reported only on the console.
      if (message.text().includes("Content Security Policy")) this.#errors.push(message.text());
    });
  }

  /** Navigates to a view and waits until it is rendered. */
  async goTo(view: string): Promise<void> {
    await this.page.goto(`${this.#address}/#/${view}`);
    await this.page.getByRole("main").getByRole("heading").first().waitFor({ state: "attached" });
  }

  /** Adds one of the task list's optional filters. */
  async addFilter(name: string): Promise<void> {
    await this.page.getByRole("button", { name: "Add filter" }).click();
    await this.page.getByRole("button", { name, exact: true }).click();
  }

  /** Returns the views that the navigation links to: "mesh", "tasks", … */
  async views(): Promise<readonly string[]> {
    const links = await this.page.getByRole("navigation").first().getByRole("link").all();
    const addresses = await Promise.all(links.map((link) => link.getAttribute("href")));
    return addresses.map((href) => /^#\/([^/?]+)/.exec(href ?? "")?.[1] ?? String(href));
  }

  /** Returns the page's WCAG 2.2 AA violations with their elements. `rules` selects the axe rules to check. */
  async accessibilityViolations(rules: readonly string[] = AXE_RULES): Promise<readonly string[]> {
    if (!(await this.page.evaluate<boolean>('"axe" in window')))
      await this.page.evaluate(axe.source);
    const run = `axe.run(${JSON.stringify({ runOnly: rules, resultTypes: ["violations"] })})`;
    const { violations } = await this.page.evaluate<AxeResults>(run);
    return violations.flatMap(({ id, help, nodes }) =>
      nodes.map(({ html, failureSummary = "" }) => `${id}: ${help}\n${html}\n${failureSummary}`),
    );
  }

  /** Closes the window, and fails the test if the page reported any errors. */
  async close(): Promise<void> {
    await this.page.context().close();
    expect(this.#errors).toEqual([]);
  }
}

function isExecutable(file: string): boolean {
  try {
    accessSync(file, constants.X_OK);
    return true;
  } catch {
    return false;
  }
}
