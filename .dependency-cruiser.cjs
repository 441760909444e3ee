// The import directions of the codebase, checked by `npm run imports`.

/**
 * The subfolders of each folder, from the top layer down. A subfolder may import only from rows
 * below its own. Every subfolder must be listed.
 * @type {Record<string, string[][]>}
 */
const LAYERS = {
  src: [
    ["cli"],
    ["launcher", "migration"],
    ["tooling"],
    ["bootstrap"],
    ["node", "gateway", "dashboard"],
    ["queue", "sdk"],
    ["worker"],
    ["rpc"],
    ["security"],
    ["platform"],
    ["contract", "raft"],
    ["gen"],
    ["lock", "wire"],
  ],
  "src/node": [
    ["assembly"],
    ["leadership", "recovery", "metrics", "tracing", "relay", "presence", "snapshots"],
    ["reads", "membership", "fitness"],
    ["context"],
    ["transport"],
    ["api"],
  ],
  "src/queue": [
    ["leader"],
    ["why"],
    ["balancing"],
    ["pending", "statistics"],
    ["redis", "controls", "schedules"],
    ["task"],
    ["state", "log-time"],
    ["old-formats"],
  ],
  "src/worker": [
    ["agent", "presence", "threads"],
    ["supervision", "host"],
    ["protocol"],
    ["attempts"],
    ["typescript"],
  ],
  "src/launcher": [["faults"], ["mesh"], ["redis"], ["children"]],
  "src/migration": [["all-queues", "one-queue"], ["mesh", "redis"], ["model"]],
  "src/dashboard": [["shell"], ["views"], ["components"], ["state"]],
  "src/raft": [["storage"], ["core"]],
};

const STEP_ENGINE = "^src/worker/attempts/workflow/";

const layerRules = Object.entries(LAYERS).flatMap(([parent, rows]) => [
  ...rows.flatMap((row, depth) =>
    row.map((folder) => ({
      name: `layer-of-${parent}/${folder}`,
      from: { path: `^${parent}/${folder}/` },
      to: {
        path: `^${parent}/`,
        pathNot: `^${parent}/(${[folder, ...rows.slice(depth + 1).flat()].join("|")})/`,
      },
    })),
  ),
  {
    name: `unlisted-folder-in-${parent}`,
    from: { path: `^${parent}/[^/]+/`, pathNot: `^${parent}/(${rows.flat().join("|")})/` },
    to: {},
  },
]);

/** @type {import('dependency-cruiser').IConfiguration} */
module.exports = {
  forbidden: [
    ...layerRules,
    { name: "no-cycles", from: { pathNot: STEP_ENGINE }, to: { circular: true } },
    {
      name: "no-cycles-in-the-step-engine",
      comment: "A run and its calls refer to each other, but only by type.",
      from: { path: STEP_ENGINE },
      to: { circular: true, viaOnly: { dependencyTypesNot: ["type-only"] } },
    },
    {
      name: "gateway-only-translates",
      from: { path: "^src/gateway/" },
      to: { path: "^src/(queue|raft|worker|sdk)/" },
    },
    {
      name: "only-the-server-runs-raft",
      from: { path: "^src/", pathNot: "^src/(raft|queue|node)/" },
      to: { path: "^src/raft/" },
    },
    {
      name: "raft-knows-no-tasks",
      from: { path: "^src/raft/" },
      to: { path: "^src/gen/" },
    },
    {
      name: "raft-core-is-pure",
      comment:
        "The core does no I/O and reads no clock, so it imports no package or Node.js module.",
      from: { path: "^src/raft/core/" },
      to: { pathNot: "^src/raft/core/" },
    },
  ].map((rule) => ({ ...rule, severity: "error" })),
  options: {
    tsConfig: { fileName: "tsconfig.json" },
    tsPreCompilationDeps: true,
    exclude: { path: "\\.css$" },
    doNotFollow: { path: "node_modules|src/gen" },
    enhancedResolveOptions: { extensions: [".ts", ".tsx", ".js", ".mjs"] },
  },
};
