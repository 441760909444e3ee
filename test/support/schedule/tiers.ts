// Divides the test files into the gate, which every change must pass, and the long groups. Paths are prefixes.
import { execFileSync } from "node:child_process";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";

export const ROOT = path.resolve(import.meta.dirname, "../../..");

const e2e = (...names: string[]): string[] => names.map((name) => `test/e2e/${name}`);
const src = (...names: string[]): string[] => names.map((name) => `src/${name}`);

export const GATE = [
  ...["test/unit/", "test/integration/", "test/simulation/"],
  ...e2e(
    "mesh/",
    "sdk/bullmq/backend",
    "sdk/bullmq/entry-counts",
    "sdk/bullmq/many-workers",
    "sdk/bullmq/version5/",
    "languages/python.test",
    "languages/celery-basics",
    "conformance/workflows.test",
    "compatibility/previous-release",
    "compatibility/rolling-upgrade",
    "process/leader-crash",
  ),
];

/** These would take the gate over its budget. */
const LONG_MESH_TESTS = [
  ...["draining", "fitness", "growing", "new-members", "old-steps", "queue-names"],
  ...["remembered-types", "retained", "statistics", "tls", "token-changes"],
  ...["partitions/changes", "partitions/single-links", "partitions/stable-leadership"],
  ...["redis/cluster", "redis/drain", "redis/failover", "redis/memory", "redis/partial-scripts"],
].map((name) => `test/e2e/mesh/${name}`);

const isInGate = (file: string): boolean => matches(file, GATE) && !matches(file, LONG_MESH_TESTS);

const PROTOCOL = ["proto/", ...src("contract/", "wire/", "rpc/")];
const SERVER = [...PROTOCOL, ...src("node/", "queue/", "raft/", "platform/", "security/", "lock/")];
const SDK = [...PROTOCOL, ...src("sdk/client/", "sdk/worker/", "worker/", "platform/network/")];
const PYTHON = "clients/python/";

/** The tests outside the gate, and the sources that each group exists to check. */
export const LONG_GROUPS: Readonly<Record<string, { tests: string[]; sources: string[] }>> = {
  mesh: { tests: LONG_MESH_TESTS, sources: [...SERVER, ...SDK, "src/gateway/"] },
  bullmq: {
    tests: e2e("sdk/bullmq/"),
    sources: [...SDK, ...src("sdk/bullmq/", "queue/", "migration/")],
  },
  sdk: {
    tests: e2e(
      ...["application", "client/", "connection/", "faults", "guide", "worker/"].map(
        (name) => `sdk/${name}`,
      ),
      "worker/",
      "outbox/",
    ),
    sources: [
      ...SDK,
      ...src("sdk/outbox/", "sdk/testing/", "cli/outbox/", "launcher/faults/", "security/"),
      "docs/guide/",
    ],
  },
  languages: {
    tests: e2e("languages/"),
    sources: [PYTHON, "proto/", "docs/examples/", ...src("node/api/", "node/relay/", "queue/")],
  },
  conformance: { tests: e2e("conformance/"), sources: [PYTHON, ...SDK, "src/queue/"] },
  proxies: {
    tests: e2e("proxies/"),
    sources: [PYTHON, ...SDK, ...src("node/api/", "node/relay/", "node/presence/")],
  },
  compatibility: {
    tests: e2e("compatibility/"),
    sources: [PYTHON, ...SERVER, ...SDK, "src/sdk/bullmq/"],
  },
  faults: {
    tests: e2e("process/", "torture/", "node/", "raft/", "gateway/", "fuzz/"),
    sources: [...SERVER, ...SDK, ...src("gateway/", "launcher/", "cli/scenario/")],
  },
  deploy: {
    tests: e2e("deploy/"),
    sources: [
      ...["deploy/", "Dockerfile", ".dockerignore", "compose.yaml"],
      ...SERVER,
      ...src(
        "launcher/",
        "gateway/overview/",
        "cli/init/",
        "cli/commands/cluster/",
        "cli/commands/security/",
      ),
    ],
  },
  cli: {
    tests: e2e("cli/"),
    sources: src(
      "cli/",
      "tooling/",
      "launcher/",
      "migration/",
      "gateway/",
      "node/recovery/",
      "security/access/",
      "sdk/bullmq/",
    ),
  },
  install: {
    tests: e2e("install/"),
    sources: [
      "package.json",
      "README.md",
      "cluster.config.json",
      ...src("bootstrap/", "launcher/", "cli/", "sdk/"),
    ],
  },
  browser: {
    tests: e2e("browser/"),
    sources: ["vite.config.ts", "docs/concepts/", ...src("dashboard/", "gateway/", "contract/")],
  },
  docs: { tests: e2e("docs/"), sources: ["docs/", "README.md", PYTHON, ...src("sdk/", "cli/")] },
  lab: { tests: e2e("lab/"), sources: ["lab/", ...src("raft/", "queue/balancing/")] },
  bench: { tests: e2e("bench/"), sources: ["bench/"] },
};

/** These can affect any test. */
const BUILD_INPUTS = [
  "package-lock.json",
  "rolldown.",
  "tsconfig.",
  "buf.gen.yaml",
  "test/support/setup.ts",
];

export const matches = (file: string, prefixes: readonly string[]): boolean =>
  prefixes.some((prefix) => file.startsWith(prefix));

export const TEST_FILES = readdirSync(path.join(ROOT, "test"), {
  recursive: true,
  encoding: "utf8",
})
  .filter((file) => file.endsWith(".test.ts"))
  .map((file) => `test/${file.replaceAll(path.sep, "/")}`);

/** @param tier undefined for every file */
export function filesOfTier(tier: string | undefined): string[] {
  if (tier === undefined) return TEST_FILES;
  if (tier === "gate") return TEST_FILES.filter(isInGate);
  if (tier === "affected") return affectedBy(changedSince(process.env["SINCE"] ?? defaultBase()));
  throw new Error(`TASKMESH_TEST_TIER must be "gate" or "affected", not "${tier}"`);
}

/** The test files outside the gate whose group these files touch, or that use one of them as a harness. */
export function affectedBy(changed: readonly string[]): string[] {
  // A program or fixture next to a test is loaded by path.
  const nonTests = changed.filter((file) => !file.endsWith(".test.ts"));
  const touched = Object.values(LONG_GROUPS)
    .filter(({ tests, sources }) =>
      nonTests.some((file) => matches(file, [...tests, ...sources, ...BUILD_INPUTS])),
    )
    .flatMap(({ tests }) => tests);
  return TEST_FILES.filter(
    (file) =>
      !isInGate(file) &&
      (matches(file, touched) || harnessOf(file).some((used) => changed.includes(used))),
  );
}

/** The file, and those outside src whose paths it names, directly or indirectly. */
function harnessOf(testFile: string): string[] {
  const files = new Set([testFile]);
  for (const file of files) {
    const text = readFileSync(path.join(ROOT, file), "utf8");
    for (const [, name = ""] of text.matchAll(/"([\w./-]+\.(?:[cm]?js|ts|py))"/g)) {
      const folder = name.startsWith("test/") ? "" : path.posix.dirname(file);
      const used = path.posix.join(folder, name).replace(/\.js$/, ".ts");
      if (!used.startsWith("src/") && existsSync(path.join(ROOT, used))) files.add(used);
    }
  }
  return [...files];
}

/** Includes uncommitted and untracked files. */
function changedSince(base: string): string[] {
  try {
    return [
      ...git("diff", "--name-only", "--no-renames", "--merge-base", base, "--"),
      ...git("ls-files", "--others", "--exclude-standard"),
    ];
  } catch (error) {
    throw new Error(`cannot compare with "${base}": set SINCE to a commit or branch`, {
      cause: error,
    });
  }
}

/** On main itself, nothing marks the start of the work, so everything since the latest release counts. */
function defaultBase(): string {
  if (git("branch", "--show-current")[0] !== "main") return "main";
  const releases = readFileSync(path.join(ROOT, "test/e2e/compatibility/releases.json"), "utf8");
  return (JSON.parse(releases) as { commit: string }[]).at(-1)?.commit ?? "";
}

function git(...args: string[]): string[] {
  const output = execFileSync("git", args, { cwd: ROOT, encoding: "utf8", stdio: "pipe" });
  return output.split("\n").filter((line) => line !== "");
}
