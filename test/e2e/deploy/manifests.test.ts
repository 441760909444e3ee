// Validates the container manifests in deploy/ with their own tools, and their settings with taskmesh.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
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

/** Loads the settings as a process in the image would. @param file the config file, if any */
function loadSettings(env: Environment, file?: string): LoadedConfig["config"] {
  const variables = Object.fromEntries(
    Object.entries(env).map(([name, value]) => [name, String(value)]),
  );
  return loadConfig({ env: variables, file, cwd: folder, packageRoot }).config;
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

describe("the manifests, parsed by their own tools", () => {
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

  async function parseManifests(
    context: TestContext,
    kind: string,
    ...relativePaths: readonly string[]
  ): Promise<unknown> {
    if (missingTool !== "") context.skip(`${missingTool} is missing`);
    const files = relativePaths.map((file) => path.join(packageRoot, file));
    const { ok, output } = await runProgram(program, [kind, ...files]);
    expect(ok, output).toBe(true);
    return JSON.parse(output);
  }

  test("compose.yaml is a valid project", async (context) => {
    const project = await parseManifests(context, "compose", "compose.yaml");

    expect(project).toMatchObject({ name: "taskmesh", services: { jaeger: {}, n1: {} } });
  });

  test("deploy/compose/tls.yaml enables TLS for every taskmesh process", async (context) => {
    const files = ["compose.yaml", "deploy/compose/tls.yaml"];
    const { services } = (await parseManifests(context, "compose", ...files)) as {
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

  test("deploy/kubernetes/workers scales its own deployment", async (context) => {
    const objects = (await parseManifests(
      context,
      "kubernetes",
      "deploy/kubernetes/workers",
    )) as KubernetesObject[];
    const scaled = objects.find(({ kind }) => kind === "ScaledObject");
    const deployment = objects.find(({ kind }) => kind === "Deployment");

    expect(objects).toHaveLength(2);
    expect(scaled?.spec?.scaleTargetRef).toEqual({ name: deployment?.metadata.name });
  });

  test.for(["development", "production"])(
    "deploy/kubernetes/%s builds, and each object matches its type",
    async (name, context) => {
      const objects = (await parseManifests(
        context,
        "kubernetes",
        `deploy/kubernetes/${name}`,
      )) as KubernetesObject[];
      const configs = objects.filter(({ kind }) => kind === "ConfigMap");
      const workloads = objects.filter(({ spec }) => spec?.template !== undefined);

      expect(workloads.map(({ metadata }) => metadata.name).sort()).toEqual([
        ...["gateway", "node", "redis"],
      ]);
      for (const { containers = [], volumes = [] } of workloads.map(podOf)) {
        const mountedConfigMaps = volumes.flatMap(({ configMap }) => configMap?.name ?? []);
        expect(configs.map(({ metadata }) => metadata.name)).toEqual(
          expect.arrayContaining(mountedConfigMaps),
        );
        for (const { image, securityContext } of containers) {
          expect(image).toMatch(/:[\w.-]+$/);
          expect(securityContext).toMatchObject({ readOnlyRootFilesystem: true });
        }
      }
      const text = configs.flatMap(({ data }) => data?.["cluster.config.json"] ?? []);
      const file = path.join(folder, `${name}.json`);
      writeFileSync(file, text.join());
      expect(loadSettings({}, file)).toMatchObject({
        metrics: { port: 9_464 },
        backups: { intervalMs: 21_600_000 },
        redis: { failoverWaitMs: 20_000 },
      });
    },
  );
});

interface KubernetesObject {
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly data?: Readonly<Record<string, string>>;
  readonly spec?: {
    readonly template?: { readonly spec: PodSpec };
    readonly scaleTargetRef?: { readonly name: string };
  };
}

interface PodSpec {
  readonly containers?: readonly { readonly image: string; readonly securityContext: unknown }[];
  readonly volumes?: readonly { readonly configMap?: { readonly name: string } }[];
}

const podOf = ({ spec }: KubernetesObject): PodSpec => spec?.template?.spec ?? {};
