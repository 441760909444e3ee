// Tests merging the config file, environment, flags and defaults, and reporting each error with its source.
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, describe, expect, test } from "vitest";
import { ConfigError } from "../../../../src/platform/config/errors.js";
import { maskPassword } from "../../../../src/platform/config/explain.js";
import { configLeaves } from "../../../../src/platform/config/leaves.js";
import { loadConfig, type LoadOptions } from "../../../../src/platform/config/load.js";
import { localEnvironment } from "../../../../src/platform/config/local-defaults.js";
import { variableOf } from "../../../../src/platform/config/environment.js";
import { endpointOf, formatEndpoint } from "../../../../src/platform/redis/endpoint.js";

let folder: string;
beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-config-"));
});
afterEach(() => rmSync(folder, { recursive: true, force: true }));

function writeConfig(content: unknown, name = "cluster.config.json"): string {
  const file = path.join(folder, name);
  mkdirSync(path.dirname(file), { recursive: true });
  writeFileSync(
    file,
    typeof content === "string" ? content : JSON.stringify(content, undefined, 2),
  );
  return file;
}

const load = (options: LoadOptions = {}) =>
  loadConfig({ env: {}, cwd: folder, packageRoot: path.join(folder, "no-package"), ...options });

function configErrorsOf(options: LoadOptions = {}): string[] {
  try {
    load(options);
  } catch (error) {
    if (error instanceof ConfigError) return error.exitLine.split("\n");
    throw error;
  }
  return [];
}

describe("queue limits", () => {
  test("come from the file, or as JSON from the environment", () => {
    writeConfig({ queues: { mail: { concurrency: 3 } } });

    expect(load().config.queues).toEqual({ mail: { concurrency: 3, weight: 1 } });
    const env = { TASKMESH_QUEUES: '{"reports":{"weight":2}}' };
    expect(load({ env }).config.queues).toEqual({ reports: { weight: 2 } });
  });

  test.each([
    [{ mail: { concurency: 3 } }, /:4:7 queues\.mail\.concurency: .*did you mean "concurrency"/],
    [
      { mail: { rate: { count: 0, perMs: 1 } } },
      /queues\.mail\.rate\.count = 0: .*from 1 to 1000000/,
    ],
    [{ "no name": {} }, /queues.*must be 1 to 63 letters/],
  ])("are rejected with the field name if invalid: %j", (queues, expected) => {
    writeConfig({ queues });

    expect(configErrorsOf()).toEqual([expect.stringMatching(expected)]);
  });
});

describe("Kubernetes service variables", () => {
  const serviceVariables = (name: string, port: string) => ({
    [`${name}_SERVICE_HOST`]: "10.0.0.11",
    [`${name}_SERVICE_PORT`]: port,
    [`${name}_SERVICE_PORT_HTTP`]: port,
    [`${name}_PORT`]: `tcp://10.0.0.11:${port}`,
    [`${name}_PORT_${port}_TCP`]: `tcp://10.0.0.11:${port}`,
    [`${name}_PORT_${port}_TCP_PROTO`]: "tcp",
    [`${name}_PORT_${port}_TCP_PORT`]: port,
    [`${name}_PORT_${port}_TCP_ADDR`]: "10.0.0.11",
  });

  test("are ignored without an error", () => {
    const env = {
      ...serviceVariables("TASKMESH_GATEWAY", "80"),
      ...serviceVariables("TASKMESH", "50051"),
    };

    expect(load({ env }).config.gateway.port).toBe(5_000);
  });

  test("do not hide an explicit port or other errors", () => {
    const env = { ...serviceVariables("TASKMESH_GATEWAY", "80"), TASKMESH_GATEWAY_PORT: "6000" };

    expect(load({ env }).config.gateway.port).toBe(6_000);
    expect(configErrorsOf({ env: { ...env, TASKMESH_GATEWAY_PROT: "1" } })).toHaveLength(1);
    expect(configErrorsOf({ env: { TASKMESH_GATEWAY_PORT: "tcp://10.0.0.11:80" } })).toHaveLength(
      1,
    );
  });
});

describe("balancer settings", () => {
  test("come from the file or the environment", () => {
    writeConfig({ balancer: { policy: "weighted", weights: ["n1=3"] } });
    const env = {
      TASKMESH_BALANCER_POLICY: "label-aware",
      TASKMESH_BALANCER_AFFINITY: "a=gpu,b=ssd",
    };

    expect(load().config.balancer).toEqual({ policy: "weighted", weights: ["n1=3"], affinity: [] });
    expect(load({ env }).config.balancer).toEqual({
      policy: "label-aware",
      weights: ["n1=3"],
      affinity: ["a=gpu", "b=ssd"],
    });
  });

  test("are rejected with the field name if invalid", () => {
    writeConfig({ balancer: { policy: "fastest", weights: ["n1=0"], affinity: ["gpu"] } });

    const errors = configErrorsOf().join("\n");

    for (const part of ["balancer.policy", "NODE=WEIGHT", "TYPE=LABEL"]) {
      expect(errors).toContain(part);
    }
  });
});

describe("configuration sources", () => {
  test("without a file every value has its default", () => {
    const { config, file } = load();

    expect(file).toBeUndefined();
    expect(config.gateway.port).toBe(5_000);
    expect(config.nodes.dataDir).toBe(path.join(folder, ".taskmesh"));
  });

  test("the working directory's file takes precedence over the package's", () => {
    writeConfig({ mesh: "here" });
    writeConfig({ mesh: "package" }, "package/cluster.config.json");
    const packageRoot = path.join(folder, "package");

    expect(load({ packageRoot }).config.mesh).toBe("here");
    expect(load({ packageRoot, cwd: tmpdir() }).config.mesh).toBe("package");
  });

  test("an explicit file takes precedence, and the flag overrides the variable", () => {
    writeConfig({ mesh: "found" });
    writeConfig({ mesh: "flag" }, "flag.json");
    writeConfig({ mesh: "variable" }, "variable.json");
    const env = { TASKMESH_CONFIG: "variable.json" };

    expect(load({ env }).config.mesh).toBe("variable");
    expect(load({ env, file: "flag.json" }).config.mesh).toBe("flag");
  });

  test("paths in the file are relative to the file, and paths in variables to the working directory", () => {
    const file = writeConfig(
      { nodes: { dataDir: "data" }, worker: { handlers: "./tasks.mjs" } },
      "deep/mesh.json",
    );

    const fromFile = load({ file }).config;
    const fromEnvironment = load({ file, env: { TASKMESH_DATA: "elsewhere" } }).config;

    expect(fromFile.nodes.dataDir).toBe(path.join(folder, "deep/data"));
    expect(fromFile.worker.handlers).toBe(path.join(folder, "deep/tasks.mjs"));
    expect(fromEnvironment.nodes.dataDir).toBe(path.join(folder, "elsewhere"));
  });

  test("the environment overrides the file, and a flag overrides both", () => {
    writeConfig({ nodes: { count: 5 } });
    const env = { TASKMESH_NODES: "7" };
    const flags = [{ variable: "--nodes", path: ["nodes", "count"], value: 9 }];

    expect(load().config.nodes.count).toBe(5);
    expect(load({ env }).config.nodes.count).toBe(7);
    expect(load({ env, flags }).config.nodes.count).toBe(9);
  });
});

describe("the default data directory", () => {
  const INSTALLED_PACKAGE = "node_modules/taskmesh";

  function loadFrom(packageDirectory: string, options: LoadOptions = {}) {
    const file = writeConfig(
      { nodes: { dataDir: ".taskmesh" } },
      `${packageDirectory}/cluster.config.json`,
    );
    const warnings: string[] = [];
    const { config } = load({
      packageRoot: path.dirname(file),
      onWarning: (line) => warnings.push(line),
      ...options,
    });
    return { directory: path.relative(folder, config.nodes.dataDir), warnings };
  }

  test("is in the working directory", () => {
    expect(loadFrom(INSTALLED_PACKAGE)).toEqual({ directory: ".taskmesh", warnings: [] });
  });

  test("stays in the package if the only mesh is there, with a warning", () => {
    writeConfig("", `${INSTALLED_PACKAGE}/.taskmesh/nodes/n1/log`);

    expect(loadFrom(INSTALLED_PACKAGE)).toEqual({
      directory: `${INSTALLED_PACKAGE}/.taskmesh`,
      warnings: [expect.stringContaining("move it")],
    });
    expect(loadFrom(INSTALLED_PACKAGE, { env: { TASKMESH_DATA: "own" } })).toEqual({
      directory: "own",
      warnings: [],
    });
  });

  test("is the working directory's if both hold a mesh", () => {
    writeConfig("", `${INSTALLED_PACKAGE}/.taskmesh/nodes/n1/log`);
    writeConfig("", ".taskmesh/nodes/n1/log");

    expect(loadFrom(INSTALLED_PACKAGE)).toEqual({
      directory: ".taskmesh",
      warnings: [],
    });
  });

  test("of a source checkout is found from another working directory", () => {
    writeConfig("", "checkout/.taskmesh/nodes/n1/log");

    expect(loadFrom("checkout")).toEqual({ directory: "checkout/.taskmesh", warnings: [] });
  });

  test("gets a warning if the package's config file is named explicitly", () => {
    const { warnings } = loadFrom(INSTALLED_PACKAGE, {
      file: `${INSTALLED_PACKAGE}/cluster.config.json`,
    });

    expect(warnings).toEqual([expect.stringContaining("inside node_modules")]);
  });
});

describe("environment variables", () => {
  test.each([
    ["TASKMESH_CHAOS_ENABLED", ["True", "TRUE", "yes", "On", "1\r"], "chaos.enabled", true],
    ["TASKMESH_METRICS_ENABLED", ["False", "NO", " off ", "0"], "metrics.enabled", false],
    ["TASKMESH_LOG_LEVEL", ["INFO", "Info "], "log.level", "info"],
    ["TASKMESH_LOG_LEVEL", ["WARN", "WARNING"], "log.level", "warn"],
    ["TASKMESH_LOG_LEVEL", ["CRITICAL"], "log.level", "fatal"],
    ["TASKMESH_LOG_FORMAT", ["JSON"], "log.format", "json"],
    ["TASKMESH_BALANCER_POLICY", ["LABEL_AWARE"], "balancer.policy", "label-aware"],
    ["TASKMESH_REDIS_PASSWORD", [" True_"], "redis.password", " True_"],
    ["TASKMESH_NODES", ["localhost:50051", "a:1,[::1]:2"], "nodes.count", 3],
  ])("%s accepts %j", (variable, spellings, key, value) => {
    for (const text of spellings) {
      const env = { REDIS_URL: "redis://localhost", [variable]: text };
      expect(load({ env }).config).toHaveProperty(key, value);
    }
  });

  test.each(["TASKMESH_CHAOS_ENABLED", "TASKMESH_LOG_LEVEL", "TASKMESH_NODES"])(
    "%s rejects an invalid value and quotes it as typed",
    (variable) => {
      expect(configErrorsOf({ env: { [variable]: "Maybe" } })).toEqual([
        expect.stringContaining(`${variable} = "Maybe"`),
      ]);
    },
  );

  test("a client ignores unknown names, but rejects likely misspellings", () => {
    const loadClient = (env: Record<string, string>) => load({ env, allowsUnknownVariables: true });

    expect(() => loadClient({ TASKMESH_URL: "x", TASKMESH_TEAM: "x" })).not.toThrow();
    expect(() => loadClient({ TASKMESH_CONECTION_STRING: "x" })).toThrow(
      "did you mean TASKMESH_CONNECTION_STRING?",
    );
  });

  test("values are parsed according to their setting's type", () => {
    const { config } = load({
      env: {
        REDIS_URL: "redis://example:6379",
        TASKMESH_GRPC_PORT: "6000",
        TASKMESH_WORKER_LABELS: "gpu, eu",
        TASKMESH_TASKS_ACCEPT_UNKNOWN_TYPES: "true",
        TASKMESH_RETRIES_BACKOFF_JITTER: "0.5",
        TASKMESH_RAFT_TICK_MS: "20",
        TASKMESH_LOG_LEVEL: "debug",
      },
    });

    expect(config.redis.url).toBe("redis://example:6379");
    expect(config.nodes.grpcPort).toBe(6_000);
    expect(config.worker.labels).toEqual(["gpu", "eu"]);
    expect(config.tasks.acceptUnknownTypes).toBe(true);
    expect(config.retries.backoff.jitter).toBe(0.5);
    expect(config.raft.tickMs).toBe(20);
    expect(config.log.level).toBe("debug");
  });

  test("every setting has a unique variable, which its errors name", () => {
    const names = configLeaves.map((leaf) => variableOf(leaf.path));
    expect(new Set(names).size).toBe(names.length);

    const numeric = configLeaves.filter((leaf) => leaf.type === "integer");
    expect(numeric.length).toBeGreaterThan(20);
    for (const leaf of numeric) {
      const variable = variableOf(leaf.path);
      expect(configErrorsOf({ env: { [variable]: "many" } })[0]).toContain(`${variable} = "many"`);
    }
  });

  test("a short name overrides the long one, and an empty value counts as unset", () => {
    const env = { TASKMESH_NODES: "4", TASKMESH_NODES_COUNT: "2", TASKMESH_GATEWAY_PORT: "" };

    expect(load({ env }).config.nodes.count).toBe(4);
    expect(load({ env }).config.gateway.port).toBe(5_000);
  });

  test("an unknown name is rejected with a suggestion", () => {
    expect(configErrorsOf({ env: { TASKMESH_PORT: "1" } })).toEqual([
      "TASKMESH_PORT: unknown variable; did you mean TASKMESH_GATEWAY_PORT?",
    ]);
    expect(configErrorsOf({ env: { TASKMESH_GATWAY_PORT: "1" } })).toEqual([
      "TASKMESH_GATWAY_PORT: unknown variable; did you mean TASKMESH_GATEWAY_PORT?",
    ]);
  });
});

describe("Redis Sentinel", () => {
  test("is configured in the file, with each sentinel as a string or an object", () => {
    const sentinels = ["10.0.0.1:26379", { host: "::1", port: 26_380 }, "[::2]:26381"];
    writeConfig({ redis: { sentinels, name: "queue", password: "secret" } });

    expect(endpointOf(load().config)).toEqual({
      sentinels: [
        { host: "10.0.0.1", port: 26_379 },
        { host: "::1", port: 26_380 },
        { host: "::2", port: 26_381 },
      ],
      name: "queue",
      database: 0,
      password: "secret",
    });
  });

  test.each(["redis://host:99999", "redis://user:se/cret@host:99x"])(
    "an invalid Redis URL is reported with its variable and without its password: %s",
    (url) => {
      const [error, ...otherErrors] = configErrorsOf({ env: { REDIS_URL: url } });

      expect(error).toContain("REDIS_URL = ");
      expect(error).toContain("must be redis://[user:password@]host[:port][/database]");
      expect(error).not.toContain("cret");
      expect(otherErrors).toEqual([]);
    },
  );

  test("is configured through the environment", () => {
    const env = {
      TASKMESH_REDIS_SENTINELS: "a:1, b:2",
      TASKMESH_REDIS_PASSWORD: "secret",
      TASKMESH_REDIS_SENTINEL_PASSWORD: "other",
    };

    const endpoint = endpointOf(load({ env }).config);

    expect(endpoint).toMatchObject({ name: "mymaster", sentinelPassword: "other" });
    expect(endpoint && formatEndpoint(endpoint)).toBe("mymaster (sentinels a:1, b:2)");
  });

  test("cannot be combined with a URL, and each sentinel needs a port", () => {
    writeConfig({ redis: { url: "redis://a:1", sentinels: ["a:2"] } });
    expect(configErrorsOf()[0]).toContain("cannot be combined with redis.url: set only one");

    writeConfig({ redis: { sentinels: ["a"] } });
    expect(configErrorsOf()[0]).toContain('must be "host:port" or {"host": …, "port": …}');
  });

  test("keeps its password out of messages", () => {
    writeConfig({ redis: { password: ["secret"] } });

    expect(configErrorsOf()[0]).toContain("redis.password = ***");
  });
});

describe("errors", () => {
  test("all are reported together, each on one line with its location, value, problem and fix", () => {
    writeConfig({
      gateway: { port: 99_999, hots: "x" },
      log: { level: "loud" },
      nodes: { count: 1.5 },
    });

    expect(configErrorsOf({ env: { TASKMESH_WORKER_CONCURRENCY: "lots" } })).toEqual([
      "cluster.config.json:10:5 nodes.count = 1.5: is not an integer; expected an integer from 1 to 50 (Number of nodes started by `taskmesh up`, or required to bootstrap a mesh from separately started nodes)",
      "cluster.config.json:3:5 gateway.port = 99999: is greater than 65535; expected an integer from 1 to 65535 (HTTP port of the gateway)",
      'cluster.config.json:4:5 gateway.hots: unknown key; did you mean "host"?',
      'TASKMESH_WORKER_CONCURRENCY = "lots": is not a valid number; expected an integer from 1 to 1000 (Maximum concurrent tasks per node)',
      'cluster.config.json:7:5 log.level = "loud": is not an allowed value; expected trace, debug, info, warn, error, fatal, silent (Minimum log level)',
    ]);
  });

  test("malformed JSON is reported with its line and column", () => {
    const file = writeConfig('{\n  "mesh": "a",\n}');

    expect(configErrorsOf()).toEqual([
      `${file}:3:1: malformed JSON: expected a key in double quotes, or "}"; correct the syntax`,
    ]);
  });

  test("invalid UTF-8 is rejected in the file and in the environment", () => {
    const file = path.join(folder, "latin1.json");
    writeFileSync(file, Buffer.from('{"nodes":{"dataDir":"donn\u00e9es"}}', "latin1"));
    const garbled = Buffer.from("donn\u00e9es", "latin1").toString("utf8");

    expect(configErrorsOf({ file })).toEqual([`${file}: is not valid UTF-8; save it in UTF-8`]);
    expect(configErrorsOf({ env: { TASKMESH_DATA: garbled } })).toEqual([
      "TASKMESH_DATA: is not valid UTF-8; set it in UTF-8",
    ]);
  });

  test("a missing explicit file is reported with its path", () => {
    expect(configErrorsOf({ file: "none.json" })).toEqual([
      `${path.join(folder, "none.json")}: no such file; specify an existing file with --config`,
    ]);
  });

  test("constraints between settings are enforced", () => {
    writeConfig({ raft: { heartbeatTicks: 6, electionTicks: 12 } });

    expect(configErrorsOf()[0]).toContain("raft.electionTicks = 12: must be at least 3 times");
  });

  test("a password never appears in a message", () => {
    const url = "http://user:secret@host:6379";

    expect(configErrorsOf({ env: { REDIS_URL: url } }).join()).not.toContain("secret");
    expect(maskPassword("redis://user:se:cr/et@host")).toBe("redis://user:***@host");
    expect(maskPassword("redis://host:6379")).toBe("redis://host:6379");
  });
});

test("the defaults are those of production, which only a local mesh shortens", () => {
  const valuesOf = ({ config: { retries, worker } }: ReturnType<typeof load>) => [
    retries.maxAttempts,
    retries.backoff.maxMs,
    worker.builtinTypes,
  ];

  expect(valuesOf(load())).toEqual([20, 3_600_000, false]);
  expect(valuesOf(load({ packageRoot: undefined }))).toEqual([20, 3_600_000, true]);
  expect(load().config.retention.dead.maxAgeMs).toBe(180 * 86_400_000);
  const local = load({ isLocal: true });
  expect(valuesOf(local)).toEqual([3, 60_000, true]);
  expect(valuesOf(load({ env: localEnvironment(local.config) }))).toEqual(valuesOf(local));
  writeConfig({ retries: { maxAttempts: 7 } });
  expect(valuesOf(load({ isLocal: true }))).toEqual([7, 60_000, true]);
});
