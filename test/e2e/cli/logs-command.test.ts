// Tests `taskmesh logs` and the commands for related tasks as child processes.
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { buildCli, cli } from "../../support/built-cli.js";

const log = {
  lines: [
    { at: "2026-11-26T16:00:00.000Z", attempt: 1, level: "info", message: "hello", fields: null },
    { at: "2026-11-26T16:00:01.000Z", attempt: 2, level: "warn", message: "oh", fields: { a: 1 } },
  ],
  nextCursor: "5-9",
};

const results = { results: [{ id: "01CHILD", status: "completed", result: 7, error: null }] };

const requestedUrls: (string | undefined)[] = [];
let server: Server;
let url = "";
beforeAll(async () => {
  buildCli();
  server = createServer((request, response) => {
    requestedUrls.push(request.url);
    const body = request.url?.includes("/results") === true ? results : log;
    response.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(body));
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const address = server.address();
  if (address === null || typeof address === "string") throw new Error("the server has no port");
  url = `http://127.0.0.1:${address.port}`;
}, 120_000);
afterAll(() => void server.close());

describe("taskmesh logs", () => {
  test("prints each line with its time and attempt, and the next page's cursor", async () => {
    const text = await cli(["logs", "01TASK", "--attempt", "2", "--limit", "2", "--url", url]);
    expect(text.stdout).toBe(`2026-11-26T16:00:00.000Z #1 info hello
2026-11-26T16:00:01.000Z #2 warn oh {"a":1}
more: --cursor 5-9
`);
    expect(requestedUrls).toEqual(["/tasks/01TASK/logs?attempt=2&limit=2"]);
    const json = await cli(["logs", "01TASK", "--json", "--url", url]);
    expect([json.code, JSON.parse(json.stdout)]).toEqual([0, log]);
  });
});

test("results, retry and cancel pass their flags to the gateway", async () => {
  const { stdout } = await cli(["results", "01TASK", "--dependencies", "--url", url]);
  await cli(["retry", "01TASK", "--dependents", "--url", url]);
  await cli(["cancel", "01TASK", "--descendants", "--url", url]);
  expect(stdout).toBe("01CHILD completed 7\n");
  expect(requestedUrls.splice(-3)).toEqual([
    "/tasks/01TASK/results?of=dependencies",
    "/tasks/01TASK/retry?dependents=true",
    "/tasks/01TASK?descendants=true",
  ]);
});
