// Tests realistic user input through HTTP, nginx, the CLI and the SDK, against real processes.
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { type Client, connect } from "../../../src/sdk/client/index.js";
import { cli, type ProcessResult } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { MeshHttp, type TaskView } from "../../support/mesh-http.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

const task = { type: "process", data: { kept: null } };
let mesh: MeshProcess;
let http: MeshHttp;
let client: Client;

beforeAll(async () => {
  mesh = await MeshProcess.start({ nodes: 1, config: { gateway: { heapMb: 256 } } });
  ({ http } = mesh);
  client = await connect({ gateway: http.url, timeoutMs: 30_000 });
}, 180_000);
afterAll(async () => {
  await client.close();
  await mesh.close();
});

const runCli = (...args: string[]): Promise<ProcessResult> =>
  cli([...args, "--url", http.url, "--json"]);

describe("tasks", () => {
  test("runAt in Unix seconds is in the future", async () => {
    const seconds = Math.floor(Date.now() / 1_000) + 3_600;
    const expected = { status: "scheduled", runAt: new Date(seconds * 1_000).toISOString() };

    expect(await http.submit({ ...task, runAt: seconds })).toMatchObject(expected);
  });

  test("null options take their defaults", async () => {
    const fields = [
      "queue",
      "priority",
      "delayMs",
      "runAt",
      "maxAttempts",
      "timeoutMs",
      "deadlineMs",
      "after",
      "onDependencyFailure",
      "metadata",
    ];
    const nulls = Object.fromEntries(fields.map((field) => [field, null]));

    expect(await http.submit({ ...task, ...nulls, backoff: { maxMs: null } })).toMatchObject({
      ...task,
      queue: "default",
      priority: 5,
      maxAttempts: 3,
    });
  });

  test("a null selector does not select every task", async () => {
    const body = { action: "cancel", filter: { queue: null } };

    expect((await http.call("POST", "/tasks/actions", body)).status).toBe(422);
  });

  test("status=failed finds dead tasks", async () => {
    const { id } = await http.submit({ type: "fail", data: { times: 9 }, maxAttempts: 1 });
    await http.waitUntilFinished(id);

    const query = "status=failed&type=other, fail&from=2020-01-01T00:00:00+01:00";
    expect(await http.expectOk("GET", `/tasks?${query}`)).toMatchObject({ tasks: [{ id }] });
  });
});

describe("a resource that was read can be written back", () => {
  test("a schedule", async () => {
    await http.expectOk("PUT", "/schedules/noon", { cron: "0 12 * * ? *", task, paused: true });
    const fetched = await http.expectOk("GET", "/schedules/noon");

    expect(fetched).toMatchObject({ cron: "0 12 * * *" });
    expect(await http.expectOk("PUT", "/schedules/noon", fetched)).toEqual(fetched);
    expect((await http.call("PUT", "/schedules/other", fetched)).body).toMatchObject({
      field: "name",
    });
    const schedule = await client.schedules.get("noon");
    expect(await client.schedules.put("noon", schedule)).toEqual(schedule);
  });

  test("a queue, unless paused was changed", async () => {
    const fetched = await http.expectOk<object>("PUT", "/queues/mail", { concurrency: 2 });

    expect(await http.expectOk("PUT", "/queues/mail", fetched)).toMatchObject({ concurrency: 2 });
    expect(
      (await http.call("PUT", "/queues/mail", { ...fetched, paused: true })).body,
    ).toMatchObject({
      field: "paused",
    });
  });
});

test("the SDK's ambiguous times are rejected", async () => {
  const fromSeconds = new Date(1_896_091_200);

  await expect(
    client.schedules.put("london", { cron: "@daily", timezone: "BST", task }),
  ).rejects.toMatchObject({ field: "timezone" });
  await expect(client.submit("process", 1, { runAt: fromSeconds })).rejects.toMatchObject({
    field: "runAt",
  });
  await expect(client.find({ from: fromSeconds })).rejects.toMatchObject({ field: "from" });
});

describe("the CLI", () => {
  test("rejects a missing unit and broken JSON", async () => {
    expect((await runCli("submit", "process", "--timeout=30")).stderr).toContain("with a unit");
    expect((await runCli("submit", "process", "{a:1}")).stderr).toContain("data is not JSON");
  });

  test("trims lists", async () => {
    const { stdout } = await runCli("submit", "process", "--delay=1d", "--requires=gpu, eu");

    expect(JSON.parse(stdout)).toMatchObject({ status: "scheduled", requires: ["gpu", "eu"] });
  });

  test("accepts 100/min", async () => {
    const { stdout } = await runCli("queue", "set", "rated", "--rate=100/min");

    expect(JSON.parse(stdout)).toMatchObject({ rate: { count: 100, perMs: 60_000 } });
  });

  test("accepts a --wait shorter than ten seconds", async () => {
    const { stderr } = await runCli("submit", "process", "--delay=1h", "--wait=200ms");

    expect(stderr).toContain("is still scheduled");
  });
});

describe("behind a path prefix", () => {
  test("every link resolves through nginx", async (context) => {
    if (spawnSync("nginx", ["-v"]).error !== undefined) context.skip("nginx is not installed");
    const [port = 0] = await freePorts(1);
    const file = path.join(mesh.folder, "nginx.conf");
    const folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
      (name) => `${name}_temp_path ${name};`,
    );
    writeFileSync(
      file,
      `daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
      http {
        access_log off; ${folders.join(" ")}
        server {
          listen 127.0.0.1:${port};
          location /queue/ {
            proxy_pass ${http.url}/;
            proxy_http_version 1.1;
            proxy_set_header Host $http_host;
            proxy_set_header X-Forwarded-Prefix /queue;
            proxy_set_header X-Forwarded-Proto $scheme;
          }
        }
      }`,
    );
    const nginx = spawn("nginx", ["-p", mesh.folder, "-c", file], { stdio: "inherit" });
    const exited = once(nginx, "exit");
    context.onTestFinished(async () => {
      nginx.kill();
      await exited;
    });
    const proxy = new MeshHttp(`http://127.0.0.1:${port}/queue`);
    await waitFor("nginx is listening", () => proxy.cluster().catch(() => undefined));

    const { headers, body } = await proxy.call<TaskView>("POST", "/tasks", task);
    expect(headers.get("location")).toBe(`/queue/tasks/${body.id}`);
    const put = await proxy.call("PUT", "/schedules/a", { cron: "@daily", task, paused: true });
    expect(put.headers.get("location")).toBe("/queue/schedules/a");
    expect(await proxy.expectOk("GET", "/openapi.json")).toMatchObject({
      servers: [{ url: "/queue" }],
    });
    for (const page of ["/", "/docs", "/docs/grpc"]) {
      const html = await (
        await fetch(proxy.url + page, { headers: { accept: "text/html" } })
      ).text();
      const links = [...html.matchAll(/(?:href|src)="([^#"]+)"/g)];
      expect(links).not.toEqual([]);
      for (const [, link = ""] of links) {
        const url = new URL(link, proxy.url + page);
        expect(url.href).toContain(proxy.url);
        expect((await fetch(url, { method: "HEAD" })).status).toBe(200);
      }
    }
    expect(await (await fetch(`${proxy.url}/docs`)).text()).toContain(
      `curl -s 127.0.0.1:${port}/queue/tasks`,
    );
  });

  test.each(["//other.invalid", '/"><b>', "/a/../b"])(
    "the prefix %s is ignored",
    async (prefix) => {
      const { headers, body } = await http.call<TaskView>("POST", "/tasks", task, {
        "x-forwarded-prefix": prefix,
      });

      expect(headers.get("location")).toBe(`/tasks/${body.id}`);
    },
  );
});

describe("a gateway with a 256 MB heap rejects 32 MiB of", () => {
  const fill = (unit: string): string => unit.repeat((32 * 2 ** 20 - 100) / unit.length);
  const failedResults = (field: string, length = 1): object => ({
    results: Array.from({ length }, () => ({ error: { field } })),
  });
  const arrayOf32 = (item: string): string => `[${`${item},`.repeat(31)}${item}]`;

  test.each([
    ["empty items", "json", () => `[${fill("{},")}{}]`, { code: "too_many_items" }],
    ["empty NDJSON items", "x-ndjson", () => fill("{}\n"), { code: "too_many_items" }],
    [
      "items wrapped in an object",
      "json",
      () => `{"tasks":[${fill("{},")}{}]}`,
      { code: "invalid_field" },
    ],
    ["open brackets", "json", () => fill("["), { code: "malformed_json" }],
    [
      "data in one item",
      "json",
      () => `[{"type":"process","data":[${fill("{},")}{}]}]`,
      failedResults("data"),
    ],
    [
      "invalid labels",
      "json",
      () => arrayOf32(`{"type":"process","requires":[${"{},".repeat(340_000)}{}]}`),
      failedResults("requires", 32),
    ],
  ])("%s", async (_name, type, text, expected) => {
    const headers = { "content-type": `application/${type}` };

    const response = await fetch(`${http.url}/tasks/batch`, {
      method: "POST",
      headers,
      body: text(),
    });

    expect(await response.json()).toMatchObject(expected);
  });
});
