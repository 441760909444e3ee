// Plants marked names in another queue, causes every kind of problem there, and searches everything that a scoped token
// can read for them.
import { spawn } from "node:child_process";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { type Client, connect } from "taskmesh/client";
import { packageRoot } from "../../support/built-cli.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const MARK = "zzmark";
const SLOW_MS = 90_000;

const tokens = new TestTokens();
const scoped = tokens.add("shop", "operate:shop");
let mesh: TestMesh;
let admin: Client;

beforeAll(async () => {
  mesh = await startMesh({ nodes: 1, tokens });
  admin = await connect({ nodes: mesh.addressOf("n1"), token: tokens.admin });
});
afterAll(async () => {
  await admin.close();
  await mesh.close();
  tokens.remove();
}, 60_000);

/** A worker in its own process, whose handlers named `…block` stop its event loop. */
function startWorker(name: string, types: readonly string[], options = "") {
  const program = `
    import { createWorker, defineTasks, task } from "taskmesh/worker";
    const run = ({ type }) => {
      if (type.endsWith("block")) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
      throw new Error(type);
    };
    const handlers = Object.fromEntries(${JSON.stringify(types)}.map((type) => [type, run]));
    await createWorker({ name: "${name}", handlers, log() {}, ${options} }).start();`;
  const env = {
    ...process.env,
    TASKMESH_NODES: mesh.addressOf("n1"),
    TASKMESH_TOKEN: tokens.admin,
  };
  const child = spawn(process.execPath, ["--input-type=module", "-e", program], {
    cwd: packageRoot,
    env,
    stdio: "ignore",
  });
  onTestFinished(() => void child.kill("SIGKILL"));
  return child;
}

const request = (
  path: string,
  token: string,
  init: Omit<RequestInit, "headers"> & { headers?: Record<string, string> } = {},
) =>
  fetch(mesh.http.url + path, {
    ...init,
    headers: { authorization: `Bearer ${token}`, ...init.headers },
  });

/** Collects an event stream in the background. */
async function follow(path: string, token: string): Promise<() => string> {
  const stop = new AbortController();
  onTestFinished(() => stop.abort());
  const { body } = await request(path, token, { signal: stop.signal });
  let text = "";
  const collect = new WritableStream({
    write: (chunk) => void (text += Buffer.from(chunk).toString()),
  });
  body?.pipeTo(collect).catch(() => undefined);
  return () => text;
}

/** The response of every HTTP read, and of the writes whose errors name other things. */
async function readEverything(token: string, ownId: string): Promise<string[]> {
  const { paths } = await mesh.http.expectOk<{ paths: Record<string, { get?: object }> }>(
    "GET",
    "/openapi.json",
  );
  const names = { id: ownId, name: "shop", key: "acme" };
  const reads = Object.keys(paths)
    .filter((path) => paths[path]?.get && !/^\/(events|docs|openapi)|stream$/.test(path))
    .map((path) =>
      path
        .replace("nodes/{id}", "nodes/n1")
        .replaceAll(/{(\w+)}/g, (_, name) => names[name as "id"]),
    );
  const json = { accept: "application/json", "content-type": "application/json" };
  const unknown = { type: "sho", queue: "shop" };
  const writes = [
    ["POST", "/tasks", unknown],
    ["POST", "/tasks/batch", [unknown]],
    ["POST", "/tasks/batch?atomic=true", [unknown]],
    ["POST", "/tasks", { type: "own", queue: "shop", onDead: "sho" }],
    ["PUT", "/schedules/own", { cron: "@daily", task: unknown }],
  ] as const;
  const responses = [
    ...reads.map((path) => request(path, token, { headers: json })),
    ...writes.map(([method, path, body]) =>
      request(path, token, { method, headers: json, body: JSON.stringify(body) }),
    ),
  ];
  return Promise.all(
    responses.map(async (response) => `${(await response).url} ${await (await response).text()}`),
  );
}

test("a scoped token reads nothing about another queue", { timeout: 180_000 }, async () => {
  const queue = `${MARK}-queue`;
  const streams = await Promise.all(["/overview", "/events"].map((path) => follow(path, scoped)));
  const adminOverview = await follow("/overview", tokens.admin);
  await admin.queues.limit(queue, { workerWaitMs: 1 });
  await admin.limits.set(`${MARK}-limit`, { concurrency: 5 });
  await admin.keys.limit(`${MARK}-tenant`, { queue, concurrency: 5 });

  const declared = `tasks: defineTasks({ "${MARK}-declared-block": task({ queue: "${queue}" }) })`;
  startWorker(`${MARK}-listing`, [`${MARK}-listed-block`], `queues: ["${queue}"]`);
  startWorker(`${MARK}-declaring`, [`${MARK}-declared-block`], declared);
  startWorker("shared", [`${MARK}-shared-block`, "own"]);
  const leaving = startWorker(`${MARK}-leaving`, [`${MARK}-fail`], `queues: ["${queue}"]`);
  await waitFor("the workers run", async () => (await mesh.http.workers()).length === 5, SLOW_MS);
  const options = {
    queue,
    maxAttempts: 1,
    concurrencyKey: `${MARK}-tenant`,
    uses: { [`${MARK}-limit`]: 1 },
  };
  const submit = async (type: string) => (await admin.submit(`${MARK}-${type}`, MARK, options)).id;
  const ids = [await submit("fail")];
  await admin.wait(ids[0] ?? "");
  await admin.schedules.put(`${MARK}-schedule`, {
    cron: "@yearly",
    task: { type: `${MARK}-fail`, data: MARK, queue },
  });
  leaving.kill("SIGKILL");
  for (const type of ["listed-block", "declared-block", "shared-block"])
    ids.push(await submit(type));
  const stuckCount = async () =>
    (await mesh.http.workers()).filter((one) => one.handlerTrouble).length;
  await waitFor("three workers are stuck", async () => (await stuckCount()) === 3, SLOW_MS);
  ids.push(await submit("fail"));
  const own = await admin.submit("own", null, { queue: "shop" });
  await waitFor(
    "the overview reports them",
    () => /tasks-unserved/.test(adminOverview()) && /departed/.test(adminOverview()),
    SLOW_MS,
  );
  await waitFor(
    "the scoped overview does too",
    () => /tasks-unserved/.test(streams[0]?.() ?? ""),
    SLOW_MS,
  );

  const secret = new RegExp(`.{0,80}(?:${[MARK, ...ids].join("|")}).{0,40}`);
  const leaksIn = (texts: string[]) =>
    texts.flatMap(
      (text) => secret.exec(text)?.map((found) => `${text.slice(0, 60)} … ${found}`) ?? [],
    );
  expect(leaksIn(await readEverything(tokens.admin, own.id)).length).toBeGreaterThan(12);
  const responses = await readEverything(scoped, own.id);
  expect(leaksIn([...responses, ...streams.map((text) => text())])).toEqual([]);
  expect(responses.find((text) => text.includes("/health "))).toContain('"degraded"');
});
