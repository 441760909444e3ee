// Uses the SDK from both packages with ordinary tools, against a mesh that requires TLS and a token.
import { spawn } from "node:child_process";
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import {
  waitForExit,
  packageRoot,
  plainEnvironment,
  REGISTRY_CERTIFICATES,
} from "../../support/built-cli.js";
import { addTarballUrls } from "../../support/lock-file.js";
import { TestCertificates } from "../../support/certificates.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { TestTokens } from "../../support/tokens.js";
import { waitFor } from "../../support/wait-for.js";

const SETUP_TIMEOUT_MS = 600_000;
const PACKAGES = ["taskmesh-sdk", "taskmesh"];
const ENTRIES = ["client", "worker", "outbox", "bullmq", "testing"];
const TRACE_ID = "0af7651916cd43dd8448eb211c80319c";

// The handler host throws its own copy of the class.
const NODE_HANDLERS = `
import { MeshRequestError } from "taskmesh-sdk/worker";
export default {
  hosted: (_, ctx) => ctx.submit("missing").catch((error) => error instanceof MeshRequestError),
};
`;

/** Discovery by gateway and by registry loads every optional part of the SDK, in both threads. */
const SCENARIO = `
async function scenario() {
  const { places, credentials } = JSON.parse(process.env.MESH);
  const span = { traceId: "${TRACE_ID}", spanId: "b7ad6b7169203331", traceFlags: 1 };
  context.setGlobalContextManager({ active: () => trace.setSpanContext(ROOT_CONTEXT, span) });
  for (const place of places) {
    const type = "greet-" + Math.random();
    const greet = ({ data }) => {
      if (data === null) throw new NonRetryableError("no name");
      return "Hello, " + data;
    };
    const worker = createWorker({ ...place, ...credentials, handlers: { [type]: greet }, log() {} });
    await worker.start();
    const mesh = await connect({ ...place, ...credentials, timeoutMs: 60000 });
    const greeting = await mesh.submit(type, "Ada");
    assert.equal(await greeting.result(), "Hello, Ada");
    const failure = await (await mesh.submit(type, null)).result().catch((error) => error);
    assert.ok(failure instanceof TaskFailedError);
    assert.equal(failure.task.error.name, "NonRetryableError");
    await assert.rejects(mesh.submit("missing", 1), { code: "unknown_type" });
    process.stdout.write(greeting.id + "\\n");
    await Promise.all([mesh.close(), worker.stop()]);
  }
}
`;

const BULLMQ_SCENARIO = `
async function scenario() {
  const { places, credentials } = JSON.parse(process.env.MESH);
  setDefaultBackendFactory(taskmeshBackend({ ...places[0], ...credentials, timeoutMs: 60000 }));
  const [name, options] = [process.argv[2], { connection: {} }];
  const queue = new Queue(name, options);
  const worker = new Worker(name, async ({ data }) => "Hello, " + data, options);
  const completed = new Promise((resolve) => worker.on("completed", resolve));
  await queue.add("greet", "Ada");
  await completed;
  await Promise.all([queue.close(), worker.close()]);
}
scenario();
`;

/** @param imports what to import, by module */
function importsOf(format: string, imports: Readonly<Record<string, string>>): string {
  const lines = Object.entries(imports).map(([from, names]) =>
    format === "esm" ? `import ${names} from "${from}";` : `const ${names} = require("${from}");`,
  );
  return lines.join("\n");
}

function program(name: string, format: string): string {
  const imports = importsOf(format, {
    "node:assert/strict": "assert",
    "@opentelemetry/api": "{ context, trace, ROOT_CONTEXT }",
    [`${name}/client`]: "{ connect, TaskFailedError }",
    [`${name}/worker`]: "{ createWorker, NonRetryableError }",
  });
  return imports + SCENARIO;
}

const home = mkdtempSync(path.join(tmpdir(), "taskmesh-sdk-test-"));
const application = path.join(home, "application");
const modules = path.join(application, "node_modules");
const tools = path.join(home, "tools");
const env = plainEnvironment(REGISTRY_CERTIFICATES);
const tokens = new TestTokens();
let certificates: TestCertificates;
let mesh: TestMesh;
let installed: string[];

/** Runs a command that must succeed, and returns its standard output. */
async function run(command: string, args: readonly string[], cwd = application): Promise<string> {
  const { code, stdout, stderr } = await waitForExit(spawn(command, args, { cwd, env }));
  if (code !== 0) throw new Error(`${command} failed:\n${stdout}${stderr}`);
  return stdout.trim();
}

function writeAppFile(name: string, text: string): string {
  const file = path.join(application, name);
  writeFileSync(file, text);
  return file;
}

async function expectTracedTasks(output: string): Promise<void> {
  const ids = output.split("\n");
  expect(ids).toHaveLength(2);
  for (const id of ids) {
    expect(await mesh.http.expectOk("GET", `/tasks/${id}/why`)).toMatchObject({
      accepted: { traceId: TRACE_ID },
    });
  }
}

beforeAll(async () => {
  mkdirSync(application);
  writeAppFile("package.json", "{}");
  cpSync(path.join(packageRoot, "test/e2e/install/tools"), tools, { recursive: true });
  addTarballUrls(tools);
  const flags = ["--ignore-scripts", "--no-audit", "--prefer-offline"];
  const registry = process.env["npm_config_registry"];
  if (registry !== undefined) flags.push(`--registry=${registry}`);
  const [tarball] = await Promise.all([
    run("npm", ["run", "--silent", "pack:sdk", home], packageRoot),
    run("npm", ["ci", "--include=dev", ...flags], tools),
  ]);
  await run("npm", ["install", ...flags, tarball]);
  installed = readdirSync(modules).filter((name) => !name.startsWith("."));
  // A copy, because Jest would transform a linked package as application code.
  for (const file of ["package.json", "dist/sdk"]) {
    cpSync(path.join(packageRoot, file), path.join(modules, "taskmesh", file), { recursive: true });
  }
  for (const scope of ["@types", "@opentelemetry"]) {
    symlinkSync(path.join(packageRoot, "node_modules", scope), path.join(modules, scope));
  }

  certificates = await TestCertificates.create("test", [
    { role: "node", id: "n1" },
    { role: "gateway" },
    { role: "client" },
  ]);
  mesh = await startMesh({ nodes: 1, certificates, tokens, worker: { leaseMs: 30_000 } });
  await mesh.stopNode("n1");
  const handlers = writeAppFile("handlers.mjs", NODE_HANDLERS);
  await mesh.startNode("n1", { worker: { ...mesh.config.worker, handlers } });
  await waitFor("the node's handler is known", () => mesh.http.submit({ type: "hosted", data: 1 }));
  env["MESH"] = JSON.stringify({
    places: [{ gateway: mesh.http.url }, { registry: { url: mesh.redis.url, mesh: "test" } }],
    credentials: { tls: certificates.folder, token: { file: path.join(home, "token") } },
  });
  writeFileSync(path.join(home, "token"), tokens.admin, { mode: 0o600 });
}, SETUP_TIMEOUT_MS);

afterAll(async () => {
  await mesh.close();
  certificates.remove();
  tokens.remove();
  rmSync(home, { recursive: true });
});

test("taskmesh-sdk installs as one package of under 10 MB", () => {
  const folder = path.join(modules, "taskmesh-sdk");
  const files = readdirSync(folder, { recursive: true, encoding: "utf8" });
  const bytes = files.reduce((sum, file) => sum + statSync(path.join(folder, file)).size, 0);

  expect(installed).toEqual(["taskmesh-sdk"]);
  expect(bytes).toBeLessThan(10_000_000);
});

test("starting a worker keeps the source of its thread out of the application's heap", async () => {
  const source = `
    const { createWorker } = require("taskmesh-sdk/worker");
    const { places, credentials } = JSON.parse(process.env.MESH);
    // Only a last-resort collection empties the compilation cache.
    const liveBytes = () => (gc({ type: "major", flavor: "last-resort" }), gc(), process.memoryUsage().heapUsed);
    const before = liveBytes();
    const worker = createWorker({ ...places[0], ...credentials, handlers: { unused() {} } });
    worker.start().then(() => {
      console.log(liveBytes() - before < 2 ** 21);
      return worker.stop();
    });`;

  expect(await run(process.execPath, ["--expose-gc", writeAppFile("heap.cjs", source)])).toBe(
    "true",
  );
});

test("the types of taskmesh-sdk need only those of Node.js", async () => {
  const example = readFileSync(path.join(packageRoot, "docs/examples/client.ts"), "utf8");
  const worker = `
    import { defineTasks, task } from "taskmesh-sdk/client";
    import { createWorker } from "taskmesh-sdk/worker";
    const tasks = defineTasks({ count: task<string, number>() });
    createWorker({ nodes: "a:1", tasks, handlers: { count: ({ data }) => data.length } });`;
  const files = [
    writeAppFile("client.mts", example.replace("taskmesh/", "taskmesh-sdk/")),
    writeAppFile("worker.cts", worker),
  ];
  const tsc = path.join(packageRoot, "node_modules/@typescript/native/bin/tsc");
  const flags = "--strict --noEmit --module node16 --lib es2023 --types node".split(" ");

  expect(await run(process.execPath, [tsc, ...flags, ...files])).toBe("");
});

// Both packages contain the same build, so each takes one format.
describe.each([
  ["taskmesh-sdk", "esm", "mjs"],
  ["taskmesh", "cjs", "cjs"],
])("%s", (name, format, extension) => {
  test(`runs tasks from an esbuild ${format} bundle, away from node_modules`, async () => {
    const source = writeAppFile("main.js", `${program(name, "esm")}scenario();`);
    const bundle = path.join(home, `${name}.${extension}`);
    const flags = ["--bundle", "--platform=node", `--format=${format}`, `--outfile=${bundle}`];
    await run(path.join(tools, "node_modules/.bin/esbuild"), [source, ...flags]);

    await expectTracedTasks(await run(process.execPath, [bundle], home));
  });

  test("runs tasks under Jest without configuration", async () => {
    const file = writeAppFile(
      `${name}.test.js`,
      `${program(name, "cjs")}test("tasks", scenario, 80000);`,
    );
    const jest = path.join(tools, "node_modules/.bin/jest");

    await expectTracedTasks(await run(jest, [file, `--cacheDirectory=${home}/cache`]));
  });

  test("unit-tests a handler under Jest's global fake timers", async () => {
    const source = `
      const { runHandler } = require("${name}/worker");
      test("child", async () => {
        const { id } = await runHandler((_, ctx) => ctx.submit("email"), null);
        process.stdout.write(id);
      }, 60000);`;
    const config = { fakeTimers: { enableGlobally: true }, cacheDirectory: `${home}/cache` };
    const args = [
      writeAppFile(`${name}-timers.test.js`, source),
      "--config",
      JSON.stringify(config),
    ];

    expect(await run(path.join(tools, "node_modules/.bin/jest"), args)).toContain("child-1");
  });
});

test.each(PACKAGES)("every entry of %s loads without bullmq", async (name) => {
  const source = `
    import assert from "node:assert/strict";
    import { createRequire } from "node:module";
    const require = createRequire(import.meta.url);
    assert.throws(() => require.resolve("bullmq"), { code: "MODULE_NOT_FOUND" });
    for (const entry of ${JSON.stringify(ENTRIES)}) {
      const names = Object.keys(await import("${name}/" + entry));
      assert.deepEqual(Object.keys(require("${name}/" + entry)).sort(), names);
      if (names.length > 0) console.log(entry);
    }`;

  expect(await run(process.execPath, [writeAppFile("entries.mjs", source)])).toBe(
    ENTRIES.join("\n"),
  );
});

describe("with bullmq installed", () => {
  const bullmq = path.join(modules, "bullmq");
  beforeAll(() => symlinkSync(path.join(packageRoot, "node_modules/bullmq"), bullmq));
  afterAll(() => rmSync(bullmq));

  test.each(
    PACKAGES.flatMap(
      (name) =>
        [
          [name, "esm", "mjs"],
          [name, "cjs", "cjs"],
        ] as const,
    ),
  )("%s/bullmq runs a job from %s", async (name, format, extension) => {
    const imports = importsOf(format, {
      bullmq: "{ Queue, setDefaultBackendFactory, Worker }",
      [`${name}/bullmq`]: "{ taskmeshBackend }",
    });
    const queue = `${name}-${format}`;

    await run(process.execPath, [
      writeAppFile(`jobs.${extension}`, imports + BULLMQ_SCENARIO),
      queue,
    ]);

    expect(await mesh.http.expectOk("GET", `/tasks?queue=${queue}`)).toMatchObject({
      tasks: [{ status: "completed", result: "Hello, Ada" }],
    });
  });

  // NestJS projects compile to CommonJS, which before TypeScript 6 resolves without `exports`.
  test.each([
    ["node16", "mts"],
    ["commonjs --moduleResolution node10 --ignoreDeprecations 6.0", "ts"],
  ])("BullMQ accepts the type of the backend with --module %s", async (module, extension) => {
    const files = PACKAGES.map((name) =>
      writeAppFile(
        `${name}-backend.${extension}`,
        `import { setDefaultBackendFactory } from "bullmq";
        import { taskmeshBackend } from "${name}/bullmq";
        setDefaultBackendFactory(taskmeshBackend({ nodes: "a:1", timeoutMs: 1_000 }));`,
      ),
    );
    const tsc = path.join(packageRoot, "node_modules/typescript/lib/tsc.js");
    const flags = `--strict --noEmit --skipLibCheck --types node --module ${module}`.split(" ");

    expect(await run(process.execPath, [tsc, ...flags, ...files])).toBe("");
  });
});

test("instanceof holds across formats, packages and a node's handler host", async () => {
  const source = `
    import { createRequire } from "node:module";
    import * as full from "taskmesh/client";
    import * as small from "taskmesh-sdk/client";
    const { places, credentials } = JSON.parse(process.env.MESH);
    const mesh = await small.connect({ ...places[0], ...credentials, timeoutMs: 60000 });
    const error = await mesh.submit("missing", 1).catch((error) => error);
    class Subclass extends full.RefusedError {}
    console.log(JSON.stringify({
      formats: createRequire(import.meta.url)("taskmesh-sdk/client").RefusedError === small.RefusedError,
      packages: error instanceof full.RefusedError && error instanceof full.TaskmeshError,
      subclass: new Subclass("gone", "") instanceof Subclass,
      unrelated: error instanceof full.UnavailableError || error instanceof Subclass || null instanceof full.RefusedError,
      host: await (await mesh.submit("hosted", 1)).result(),
    }));
    await mesh.close();`;

  const output = await run(process.execPath, [writeAppFile("identity.mjs", source)]);

  expect(JSON.parse(output)).toEqual({
    formats: true,
    packages: true,
    subclass: true,
    unrelated: false,
    host: true,
  });
});

test.each([
  ["cannot be created", 'throw new Error("no threads")', "Error: no threads"],
  ["throws while loading", 'super("throw new Error(`broken`)", options)', "Error: broken"],
  ["exits silently", 'super("", options)', "exit code 0"],
])("start() rejects and the process exits if the thread %s", async (_, body, reason) => {
  const source = `
    const threads = require("node:worker_threads");
    threads.Worker = class extends threads.Worker { constructor(_, options) { ${body}; } };
    require("taskmesh-sdk/worker")
      .createWorker({ nodes: "${mesh.addressOf("n1")}", handlers: { a() {} } })
      .start()
      .catch((error) => console.log(error.message));`;

  expect(await run(process.execPath, [writeAppFile("thread.cjs", source)])).toBe(
    `the worker's thread could not start: ${reason}`,
  );
});

test("taskmesh-sdk/testing runs a task, and its mesh exits with the test process", async () => {
  const command = [process.execPath, path.join(packageRoot, "src/bootstrap/taskmesh.mjs")];
  const source = `
    import { startTestMesh } from "taskmesh-sdk/testing";
    const mesh = await startTestMesh({ command: ${JSON.stringify(command)} });
    await mesh.startWorker({ handlers: { double: ({ data }, ctx) => ctx.step("a", () => data * 2) } });
    const client = await mesh.connect({ timeoutMs: 60000 });
    console.log(await (await client.submit("double", 21)).result() + " " + mesh.gateway);
    process.exit();`;

  const [result, gateway] = (
    await run(process.execPath, [writeAppFile("testing.mjs", source)])
  ).split(" ");

  expect(result).toBe("42");
  await waitFor("the gateway has exited", () =>
    fetch(`${gateway}/health`).then(
      () => false,
      () => true,
    ),
  );
});
