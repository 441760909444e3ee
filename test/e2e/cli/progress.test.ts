// Tests that slow commands show progress, and only on a terminal.
import { once } from "node:events";
import { createServer, type Server, type ServerResponse } from "node:http";
import { createServer as createTcpServer } from "node:net";
import { PassThrough } from "node:stream";
import {
  afterEach,
  beforeAll,
  beforeEach,
  describe,
  expect,
  onTestFinished,
  test,
  vi,
} from "vitest";
import { print } from "../../../src/cli/terminal/output.js";
import { LiveLines } from "../../../src/cli/terminal/live-lines.js";
import { hasPseudoTerminals, PseudoTerminal } from "../../support/pseudo-terminal.js";
import { waitFor } from "../../support/wait-for.js";
import {
  buildCli,
  cliEntry,
  waitForExit,
  plainEnvironment,
  startCli,
} from "../../support/built-cli.js";

/** Responds only when the test calls `respondWith`. */
let server: Server;
let pendingResponses: ServerResponse[];
const url = (): string => {
  const address = server.address();
  return `http://127.0.0.1:${typeof address === "object" ? address?.port : ""}`;
};
const respondWith = async (body: unknown): Promise<void> => {
  const response = await waitFor("a request has arrived", () => pendingResponses.shift());
  response.writeHead(200, { "content-type": "application/json" });
  response.end(JSON.stringify(body));
};

beforeAll(() => buildCli(), 120_000);
beforeEach(async () => {
  pendingResponses = [];
  server = createServer((_request, response) => void pendingResponses.push(response));
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
});
afterEach(() => {
  server.close();
  server.closeAllConnections();
});

const dropAllArgs = () => ["tasks", "drop", "--type", "fail", "--yes", "--url", url()];

describe.skipIf(!hasPseudoTerminals)("on a terminal (needs script)", () => {
  let terminal: PseudoTerminal;
  const run = (args: readonly string[], env: NodeJS.ProcessEnv = {}): PseudoTerminal => {
    const command = [process.execPath, cliEntry, ...args];
    terminal = new PseudoTerminal(command, { env: plainEnvironment(env) });
    return terminal;
  };
  afterEach(() => terminal.close());

  test("the count of changed tasks updates in place, and only the result remains", async () => {
    run(dropAllArgs());
    await respondWith({ count: 1_000, nextCursor: "a" });
    await terminal.waitForText(/^1,000 tasks dropped {2}\d+ s/m);
    await respondWith({ count: 500, nextCursor: "b" });
    await terminal.waitForText(/^1,500 tasks dropped {2}\d+ s/m);
    await respondWith({ count: 1, nextCursor: null });

    expect(await terminal.exited).toBe(0);
    expect(terminal.text).toMatch(/^1501 dropped$/m);
    expect(terminal.text).not.toContain("1,500");
  });

  test("an interrupt clears the progress line and sets the exit code", async () => {
    run(dropAllArgs());
    await respondWith({ count: 1_000, nextCursor: "a" });
    await terminal.waitForText("1,000 tasks dropped");

    terminal.type("\u0003");

    expect(await terminal.exited).toBe(128 + 2);
    expect(terminal.text).not.toContain("dropped");
  });

  test.each([
    ["a single call", "workers --url http://HOST", "waiting for a response from http://"],
    ["a call that changes state", "transfer --url http://HOST", "waiting for a response from"],
    ["a search", "tasks --type mail --url http://HOST", "0 tasks searched, 0 found"],
    ["a dead-letter grouping", "dead-letters groups --url http://HOST", "0 dead letters searched"],
    ["a Redis inspection", "redis --redis redis://HOST", "waiting for redis://"],
    ["an import", "import bullmq redis://HOST --queue mail", "waiting for Redis at"],
    [
      "a gRPC call to a node",
      "call mesh.v1.TaskService/GetTask --node HOST",
      "waiting for a response",
    ],
  ])(
    "%s shows what it is waiting for while the server is silent",
    async (_, line, expectedText) => {
      const silentServer = createTcpServer(() => undefined).listen(0, "127.0.0.1");
      onTestFinished(() => void silentServer.close());
      await once(silentServer, "listening");
      const address = silentServer.address();
      const port = typeof address === "object" ? address?.port : undefined;

      run(line.replace("HOST", `127.0.0.1:${port}`).split(" "));

      await terminal.waitForText(expectedText);
    },
  );

  test("TERM=dumb disables progress", async () => {
    run(dropAllArgs(), { TERM: "dumb" });
    await respondWith({ count: 1_000, nextCursor: null });

    expect(await terminal.exited).toBe(0);
    expect(terminal.rawOutput).not.toContain("\u001b");
  });
});

test("a pipe receives only the result", async () => {
  const exited = waitForExit(startCli(dropAllArgs()));
  await respondWith({ count: 1_000, nextCursor: "a" });
  await respondWith({ count: 1, nextCursor: null });

  expect(await exited).toEqual({ code: 0, stdout: "1001 dropped\n", stderr: "" });
});

test("a printed line replaces the progress lines", () => {
  const screen = { isTTY: true, columns: 80, rows: 24 };
  const out = Object.assign(new PassThrough({ encoding: "utf8" }), screen);
  const printed = vi.spyOn(process.stdout, "write").mockImplementation((text) => out.write(text));
  onTestFinished(() => printed.mockRestore());
  const lines = new LiveLines(out as unknown as NodeJS.WriteStream);
  lines.draw(["a long line that moves"]);
  out.read();

  print("short");
  print("next");

  expect(out.read()).toBe("\r\u001b[Jshort\nnext\n");
});
