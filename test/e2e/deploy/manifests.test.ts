// Validates the container manifests in deploy/ with their own tools, and their settings with taskmesh.
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, describe, expect, test, type TestContext } from "vitest";
import { parse } from "yaml";
import { type LoadedConfig, loadConfig } from "../../../src/platform/config/load.js";
import { packageRoot } from "../../support/built-cli.js";
import { runProgram } from "../../support/run-program.js";

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-manifests-"));
afterAll(() => rmSync(folder, { recursive: true, force: true }));

type Environment = Readonly<Record<string, string | number>>;

/** Loads the settings as a process in the image would. */
function loadSettings(env: Environment): LoadedConfig["config"] {
  const variables = Object.fromEntries(
    Object.entries(env).map(([name, value]) => [name, String(value)]),
  );
  return loadConfig({ env: variables, file: undefined, cwd: folder, packageRoot }).config;
}

describe("compose.yaml", () => {
  interface Service {
    readonly command?: string;
    readonly environment?: Environment;
  }
  const { services } = parse(readFileSync(path.join(packageRoot, "compose.yaml"), "utf8"), {
    merge: true,
  }) as { readonly services: Readonly<Record<string, Service>> };

  test("has valid settings for the nodes and the gateway, and each node advertises its own name", () => {
    const meshServices = Object.entries(services).filter(([, { command = "" }]) =>
      /^(node|gateway)\b/.test(command),
    );

    expect(meshServices.map(([name]) => name)).toEqual(["n1", "n2", "n3", "gateway"]);
    for (const [name, { command = "", environment = {} }] of meshServices) {
      const { nodes, redis } = loadSettings(environment);
      expect(redis.url).toBe("redis://redis:6379");
      if (name === "gateway") continue;
      expect(command).toBe(`node --id ${name}`);
      expect(nodes.advertise.host).toBe(name);
    }
  });
});

describe("the Compose files, parsed by Compose's library", () => {
  const program = path.join(folder, "manifests");
  let missingTool = "";
  // Do not download missing modules. Run `go mod download` in test/e2e/deploy/manifests for that.
  beforeAll(async () => {
    const module = path.join(packageRoot, "test/e2e/deploy/manifests");
    const offline = ["GOPROXY=off", "GOTOOLCHAIN=local"];
    const go = (...args: string[]) => runProgram("env", [...offline, "go", "-C", module, ...args]);
    if (!(await go("list", "-deps")).ok)
      missingTool = "Go with the modules of test/e2e/deploy/manifests";
    else expect(await go("build", "-o", program)).toEqual({ ok: true, output: "" });
  }, 300_000);

  async function parseProject(
    context: TestContext,
    ...relativePaths: readonly string[]
  ): Promise<unknown> {
    if (missingTool !== "") context.skip(`${missingTool} is missing`);
    const files = relativePaths.map((file) => path.join(packageRoot, file));
    const { ok, output } = await runProgram(program, files);
    expect(ok, output).toBe(true);
    return JSON.parse(output);
  }

  test("compose.yaml is a valid project", async (context) => {
    const project = await parseProject(context, "compose.yaml");

    expect(project).toMatchObject({ name: "taskmesh", services: { jaeger: {}, n1: {} } });
  });

  test("deploy/compose/tls.yaml enables TLS for every taskmesh process", async (context) => {
    const files = ["compose.yaml", "deploy/compose/tls.yaml"];
    const { services } = (await parseProject(context, ...files)) as {
      readonly services: Readonly<Record<string, { readonly environment: Environment }>>;
    };

    for (const name of ["n1", "n2", "n3", "gateway"]) {
      const { tls, redis } = loadSettings(services[name]?.environment ?? {});
      expect(tls).toMatchObject({ folder: "/certificates", insecure: false });
      expect(redis.url).toBe("redis://redis:6379");
      expect(services[name]).toMatchObject({
        depends_on: { certificates: { condition: "service_completed_successfully" }, redis: {} },
      });
    }
  });
});

test("KEDA's example scales its own deployment, with only strings as the trigger's metadata", () => {
  const read = (name: string): unknown =>
    parse(readFileSync(path.join(packageRoot, "deploy/kubernetes/workers", name), "utf8"));
  const { metadata } = read("workers.yaml") as { metadata: { name: string } };
  const { spec } = read("scaling.yaml") as {
    spec: { scaleTargetRef: object; triggers: { metadata: object }[] };
  };

  expect(spec.scaleTargetRef).toEqual({ name: metadata.name });
  for (const value of spec.triggers.flatMap((one): unknown[] => Object.values(one.metadata)))
    expect(value).toBeTypeOf("string");
});
