// The dashboard in a real Chromium, as its users have it. What a page reports as an error fails its test.
import { accessSync, constants } from "node:fs";
import path from "node:path";
import axe, { type AxeResults } from "axe-core";
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { afterAll, beforeAll, expect } from "vitest";
import { MeshProcess, type MeshProcessOptions } from "../support/mesh-process.js";

const NAMES = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];

/** Of a browser on PATH; undefined where there is none, and the tests are skipped. */
export const chromiumPath = (process.env["PATH"] ?? "")
  .split(path.delimiter)
  .flatMap((folder) => NAMES.map((name) => path.join(folder, name)))
  .find(isExecutable);

const RULES = ["wcag2a", "wcag2aa", "wcag21aa", "wcag22aa", "best-practice"];

/** Within which anything that is to be seen has to show, also on a machine that is busy. */
export const WAIT_LIMIT_MS = 30_000;

export class DashboardBrowser {
  readonly #browser: Browser;
  readonly #address: string;

  private constructor(browser: Browser, address: string) {
    this.#browser = browser;
    this.#address = address;
  }

  /** @param address of the gateway */
  static async start(address: string): Promise<DashboardBrowser> {
    const browser = await chromium.launch({
      executablePath: chromiumPath ?? "chromium",
      // Chromium has no sandbox for root, and containers little shared memory.
      args: ["--no-sandbox", "--disable-dev-shm-usage"],
      timeout: WAIT_LIMIT_MS,
    });
    return new DashboardBrowser(browser, address);
  }

  /** Opens a view, such as "workers" or "tasks?status=dead", in a window of its own. */
  async open(view: string, options: BrowserContextOptions = {}): Promise<DashboardWindow> {
    const window = await this.blank(options);
    await window.goTo(view);
    return window;
  }

  /** Opens a window without loading a page. */
  async blank(options: BrowserContextOptions = {}): Promise<DashboardWindow> {
    const context = await this.#browser.newContext({
      viewport: { width: 1280, height: 800 },
      acceptDownloads: true,
      ...options,
    });
    context.setDefaultTimeout(WAIT_LIMIT_MS);
    return new DashboardWindow(await context.newPage(), this.#address);
  }

  close(): Promise<void> {
    return this.#browser.close();
  }
}

/** A mesh and a browser for all tests of a group; set before the first of them. */
export interface ShownMesh {
  readonly mesh: MeshProcess;
  readonly browser: DashboardBrowser;
}

/** Starts both before the tests of a group, and ends them behind the last one. */
export function showMesh(options: MeshProcessOptions): ShownMesh {
  const shown: { mesh?: MeshProcess; browser?: DashboardBrowser } = {};
  beforeAll(async () => {
    shown.mesh = await MeshProcess.start(options);
    shown.browser = await DashboardBrowser.start(shown.mesh.http.url);
  }, 120_000);
  afterAll(async () => {
    await shown.browser?.close();
    await shown.mesh?.close();
  }, 60_000);
  return shown as ShownMesh;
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
      // What the policy refuses is told here alone.
      if (message.text().includes("Content Security Policy")) this.#errors.push(message.text());
    });
  }

  /** Goes to a view and waits until it is drawn. */
  async goTo(view: string): Promise<void> {
    await this.page.goto(`${this.#address}/#/${view}`);
    await this.page.getByRole("main").getByRole("heading").first().waitFor({ state: "attached" });
  }

  /** What the navigation leads to: "mesh", "tasks", … */
  async views(): Promise<readonly string[]> {
    const links = await this.page.getByRole("navigation").first().getByRole("link").all();
    const addresses = await Promise.all(links.map((link) => link.getAttribute("href")));
    return addresses.map((href) => /^#\/([^/?]+)/.exec(href ?? "")?.[1] ?? String(href));
  }

  /** Breaches of WCAG 2.2 AA on the page as it is, each with its place; of some of axe's rules alone, if named. */
  async breaches(rules: readonly string[] = RULES): Promise<readonly string[]> {
    const run = `axe.run({ runOnly: ${JSON.stringify(rules)} })`;
    const { violations } = await this.page.evaluate<AxeResults>(`${axe.source};${run}`);
    return violations.flatMap(({ id, help, nodes }) =>
      nodes.map(({ html, failureSummary = "" }) => `${id}: ${help}\n${html}\n${failureSummary}`),
    );
  }

  /** Closes the window; what went wrong in it fails the test. */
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
