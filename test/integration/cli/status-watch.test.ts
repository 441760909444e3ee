// Tests `taskmesh status --watch` on a terminal and in a pipe.
import { afterEach, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { hasPseudoTerminals, PseudoTerminal } from "../../support/pseudo-terminal.js";
import { waitFor } from "../../support/wait-for.js";
import {
  buildCli,
  cliEntry,
  waitForExit,
  plainEnvironment,
  startCli,
} from "../../support/built-cli.js";
import { FakeOverview, meshNode } from "./fake-overview.js";

let gateway: FakeOverview;
beforeAll(() => buildCli(), 120_000);
beforeEach(async () => {
  gateway = new FakeOverview();
  await gateway.listen();
});
afterEach(() => gateway.close());

const waitForStream = () =>
  waitFor("the CLI has opened the event stream", () => gateway.streamCount > 0);

describe.skipIf(!hasPseudoTerminals)("status --watch on a terminal (needs script)", () => {
  let terminal: PseudoTerminal;
  const startWatch = (env: NodeJS.ProcessEnv = {}): PseudoTerminal => {
    const command = [process.execPath, cliEntry, "status", "--watch", "--url", gateway.url];
    terminal = new PseudoTerminal(command, { env: plainEnvironment(env) });
    return terminal;
  };
  afterEach(() => terminal.close());

  test("shows the mesh and updates it in place", async () => {
    startWatch();
    const first = await terminal.waitForText("LAST 5 MINUTES");
    expect(first).toMatch(/^taskmesh {2}healthy {2}term 3, n1 leads/);
    expect(first).toMatch(/^n2 +follower +3 +held +2\/20/m);
    expect(first).toMatch(/^mail +paused +7 +1 /m);

    await waitForStream();
    gateway.emitEvent("n2 won term 4 with 2 of 3 votes and leads");
    const nodes = [meshNode("n1", { role: "unknown", state: "silent", silentForMs: 2_000 })];
    gateway.emitFrame({ term: 4, leaderId: "n2", nodes });

    const later = await terminal.waitForText(/term 4, n2 leads/);
    expect(later).toMatch(/^n1 +silent 2 s/m);
    expect(later).toContain("n2 won term 4 with 2 of 3 votes and leads");
    expect(later).not.toContain("term 3, n1 leads");
  });

  test("does not pass on escape sequences from the gateway", async () => {
    const hostile = "\u001b]0;owned\u0007\u009b2J\nmail";
    startWatch();
    await terminal.waitForText("n1 leads");
    await waitForStream();

    const health = { status: "degraded", reasons: [{ message: `why ${hostile}` }] };
    gateway.emitFrame({ mesh: `m ${hostile}`, health, nodes: [meshNode(`n9 ${hostile}`)] });

    await terminal.waitForText(/^n9 /m);
    for (const code of ["\u001b]", "\u0007", "\u009b"])
      expect(terminal.rawOutput).not.toContain(code);
  });

  test("adapts to a resized terminal", async () => {
    startWatch();
    await terminal.waitForText(/^Redis +reached +40 /m);

    await terminal.resize(120, 40);

    expect(await terminal.waitForText("ON DISK")).toMatch(/^n1 +leader .*█{32}$/m);
  });

  test("marks the view as stale while the gateway is unavailable, then recovers", async () => {
    startWatch();
    await terminal.waitForText("n1 leads");
    await waitForStream();

    gateway.close();
    const stale = await terminal.waitForText(/^This view is \d+s old: cannot reach a gateway/m);
    expect(stale).toContain("n1 leads");

    await gateway.listen();
    await terminal.waitForText(/^taskmesh {2}healthy/);
  });

  test.each([
    ["q", 0],
    ["\u0003", 0],
  ])("restores the terminal on the key %j", async (key, code) => {
    startWatch();
    await terminal.waitForText("n1 leads");
    expect(terminal.isAlternateScreen).toBe(true);

    terminal.type(key);

    expect(await terminal.exited).toBe(code);
    expect(terminal.isAlternateScreen).toBe(false);
    // Restores line wrapping, the cursor and the main screen.
    expect(terminal.rawOutput).toContain("\u001b[?7h\u001b[?25h\u001b[?1049l");
  });

  test("redraws after Ctrl+Z if there is no shell with job control", async () => {
    startWatch();
    await terminal.waitForText("n1 leads");
    await waitForStream();

    terminal.type("\u001a");
    await waitFor("the terminal is restored", () => terminal.rawOutput.includes("\u001b[?1049l"));
    gateway.emitFrame({ term: 4, leaderId: "n2" });

    await terminal.waitForText("term 4, n2 leads");
    expect(terminal.isAlternateScreen).toBe(true);
  });

  test("restores the terminal on SIGTERM", async () => {
    startWatch();
    await terminal.waitForText("n1 leads");

    await terminal.signal("SIGTERM");

    expect(await terminal.exited).toBe(128 + 15);
    expect(terminal.isAlternateScreen).toBe(false);
  });

  test("prints plain lines on a dumb terminal", async () => {
    startWatch({ TERM: "dumb" });
    await terminal.waitForText(/^n3 +follower/m);

    expect(terminal.rawOutput).not.toContain("\u001b");
  });

  test("has no colours if NO_COLOR is set", async () => {
    startWatch({ NO_COLOR: "1" });
    await terminal.waitForText(/^n3 +follower/m);

    expect(terminal.rawOutput).not.toMatch(/\[[0-9;]*m/);
  });
});

describe("status --watch in a pipe", () => {
  test("prints each change and event without escape sequences", async () => {
    const child = startCli(["status", "--watch", "--url", gateway.url]);
    let text = "";
    child.stdout?.on("data", (chunk: Buffer) => (text += chunk.toString()));
    const exited = waitForExit(child);
    await waitFor("the mesh is printed", () => text.includes("Redis"));
    await waitForStream();

    gateway.emitFrame({
      rates: {
        submittedPerSecond: 99,
        completedPerSecond: 99,
        failedPerSecond: 0,
        entriesPerSecond: 0,
      },
    });
    gateway.emitEvent("n2 won term 4 with 2 of 3 votes and leads");
    gateway.emitFrame({ term: 4, leaderId: "n2" });

    await waitFor("the change is printed", () => text.includes("term 4, n2 leads"));
    child.kill("SIGTERM");
    await exited;
    expect(text.match(/^taskmesh {2}healthy/gm)).toHaveLength(2);
    expect(text).toContain("n2 won term 4 with 2 of 3 votes and leads");
    expect(text).not.toContain("\u001b");
  });
});
