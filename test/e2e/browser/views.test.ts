// Checks that every view renders without accessibility violations, in both themes and at phone width. `npm run
// docs:images` saves screenshots in docs/images.
import { mkdirSync } from "node:fs";
import path from "node:path";
import type { BrowserContextOptions } from "playwright-core";
import { beforeAll, describe, expect, test } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import type { MeshProcess } from "../../support/mesh-process.js";
import { chromiumPath, useDashboard } from "./dashboard-page.js";
import { stageIncidents } from "./incidents.js";

const VIEWS = [
  "overview",
  "mesh",
  "mesh/n2?learn=pre-vote",
  "tasks",
  "queues?from=5m",
  "limits?key=acme",
  "schedules/backup",
  "workers/n1",
  "dead-letters",
  "health",
] as const;

interface Appearance extends BrowserContextOptions {
  /** The only rules to check. The dark theme, for example, differs only in its colours. */
  readonly rules?: readonly string[];
}

const DESKTOP = { width: 1280, height: 1000 };

const APPEARANCES: Readonly<Record<string, Appearance>> = {
  light: { colorScheme: "light", viewport: DESKTOP },
  dark: { colorScheme: "dark", viewport: DESKTOP, rules: ["color-contrast"] },
  phone: { colorScheme: "light", viewport: { width: 390, height: 844 } },
};

const imagesFolder = path.join(packageRoot, "docs/images");
const savesImages = process.env["KEEP_IMAGES"] === "true";

describe.skipIf(chromiumPath === undefined)("every view (needs chromium)", () => {
  const fixture = useDashboard({ config: { chaos: { enabled: true } } });
  beforeAll(() => createSampleData(fixture.mesh), 120_000);

  test.for(Object.entries(APPEARANCES))(
    "renders without accessibility violations: %s",
    { timeout: 120_000 },
    async ([appearance, { rules, ...options }]) => {
      const window = await fixture.browser.open("mesh", { ...options, reducedMotion: "reduce" });
      const violations: string[] = [];
      for (const view of VIEWS) {
        await window.goTo(view);
        if (/^(overview|queues)/.test(view)) {
          await window.page.getByRole("grid").waitFor();
          await window.page.getByRole("figure").first().waitFor();
        }
        violations.push(
          ...(await window.accessibilityViolations(rules)).map(
            (violation) => `${view}: ${violation}`,
          ),
        );
        if (!savesImages) continue;
        mkdirSync(imagesFolder, { recursive: true });
        const [name = ""] = view.split(/[/?]/);
        const file = view.includes("learn") ? "learn" : name;
        await window.page.screenshot({
          path: path.join(imagesFolder, `${file}-${appearance}.png`),
        });
      }
      await window.goTo("overview");
      await window.page.getByRole("link", { name: "dead child" }).click();
      await window.page.getByRole("region", { name: "Flow" }).getByText("render-pdf").waitFor();
      violations.push(...(await window.accessibilityViolations(rules)));
      const uncheckedViews = (await window.views()).filter(
        (name) => !VIEWS.some((view) => view.startsWith(name)),
      );
      await window.close();

      expect(violations).toEqual([]);
      expect(uncheckedViews, "views that are missing from VIEWS").toEqual([]);
    },
  );
});

/** Creates sample data for every view. */
async function createSampleData(mesh: MeshProcess): Promise<void> {
  const { http } = mesh;
  await http.expectOk("POST", "/cluster/transfer");
  await stageIncidents(mesh);
  await http.expectOk("PUT", "/limits/llm", {
    concurrency: 200,
    rate: { count: 1_200_000, perMs: 60_000 },
  });
  await http.expectOk("PUT", "/keys/acme", { queue: "reports", concurrency: 30, weight: 4 });
  await http.expectOk("POST", "/keys/initech/pause");
  const tasks = [
    ...Array.from({ length: 40 }, (_, at) => ({ type: "process", data: `letter ${at}` })),
    ...Array.from({ length: 12 }, () => ({
      type: "sleep",
      data: { ms: 60_000 },
      queue: "reports",
    })),
    ...Array.from({ length: 3 }, () => ({ type: "fail", data: { times: 9 }, maxAttempts: 1 })),
    { type: "process", data: "later", delayMs: 3_600_000 },
  ];
  await http.expectOk("POST", "/tasks/batch", tasks);
  const schedule = { cron: "0 7 * * 1-5", timezone: "Europe/Berlin", task: { type: "process" } };
  await http.expectOk("PUT", "/schedules/morning-report", schedule);
  if (savesImages) {
    // A backlog that drains gives the charts in the screenshots some history.
    const backlog = Array.from({ length: 700 }, (_, at) => ({
      type: "sleep",
      data: { ms: 400 + ((at * 37) % 900) },
      queue: "images",
    }));
    await http.expectOk("POST", "/tasks/batch", backlog);
    await http.waitUntilFinished(
      (await http.submit({ type: "process", data: "last", queue: "images" })).id,
    );
  }
}
