// Kills the leader and steps through the election and task takeover one event at a time. `npm run docs:images`
// saves the steps as an animation.
import sharp from "sharp";
import { describe, expect, test } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { chromiumPath, useDashboard } from "./dashboard-page.js";

const savesImages = process.env["KEEP_IMAGES"] === "true";
const IMAGE_FILE = `${packageRoot}/docs/images/takeover.webp`;
const STEP_MS = 1_100;
const LAST_STEP_MS = 4_000;
const MAX_STEPS = 100;

describe.skipIf(chromiumPath === undefined)("a takeover in a browser (needs chromium)", () => {
  const fixture = useDashboard({ config: { chaos: { enabled: true } } });

  test("can be replayed step by step", { timeout: 180_000 }, async () => {
    const { http } = fixture.mesh;
    const task = { type: "sleep", data: { ms: 600_000 } };
    await http.expectOk("POST", "/tasks/batch", Array<typeof task>(12).fill(task));
    const window = await fixture.browser.open("mesh", {
      viewport: { width: 1100, height: 680 },
      reducedMotion: "reduce",
    });
    const { page } = window;
    const eventItem = (text: string | RegExp) =>
      page.getByRole("listitem").filter({ hasText: text }).first();
    const oldLeader = await fixture.mesh.leaderId();
    await page.getByRole("link", { name: new RegExp(`^${oldLeader} .*leader`) }).waitFor();
    await page.getByText("4/20").first().waitFor();
    const frames = [await page.screenshot()];

    await http.expectOk("POST", `/chaos/nodes/${oldLeader}`, { action: "kill" });
    // Exclude the old leader's own election, which may have taken more than one term.
    await eventItem(new RegExp(`(?!${oldLeader})n\\d won term`)).waitFor();
    await http.expectOk("DELETE", "/chaos");
    await eventItem(`${oldLeader} restarted`).waitFor();

    await eventItem(`${oldLeader} was killed`).getByRole("button").click();
    await page.getByRole("link", { name: new RegExp(`^${oldLeader} .*stopped`) }).waitFor();
    // The kill is recorded when it happens, before any node detects it.
    expect(await page.getByRole("listitem").filter({ hasText: "leader exited" }).count()).toBe(0);
    const stepForwardButton = page.getByRole("button", { name: "Step forward" });
    const successor = page.getByRole("link", {
      name: new RegExp(`^(?!${oldLeader})n\\d .*leader`),
    });
    for (let step = 0; step < MAX_STEPS && (await stepForwardButton.isEnabled()); step += 1) {
      if (savesImages) frames.push(await page.screenshot());
      await stepForwardButton.click();
    }

    await successor.waitFor();
    await page.getByRole("button", { name: "back to now" }).click();
    await page.getByRole("link", { name: new RegExp(`^${oldLeader} .*follower`) }).waitFor();
    frames.push(await page.screenshot());
    await window.close();
    if (savesImages) await saveAnimation(frames);
    expect(await fixture.mesh.leaderId()).not.toBe(oldLeader);
  });
});

async function saveAnimation(frames: Buffer[]): Promise<void> {
  const delay = frames.map((_, at) => (at === frames.length - 1 ? LAST_STEP_MS : STEP_MS));
  await sharp(frames, { join: { animated: true } })
    .webp({ lossless: true, effort: 6, loop: 0, delay })
    .toFile(IMAGE_FILE);
}
