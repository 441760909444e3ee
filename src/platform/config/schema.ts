// Defines the configuration: types, limits, defaults and descriptions. docs/cluster.config.schema.json is
// generated from it.
import { z } from "zod";
import { isWildcard, isLoopback } from "../../contract/input/host-port.js";
import { encryption, access, tls } from "./security-schema.js";
import { limits, retries, balancer, queue, queues } from "./scheduling-schema.js";
import { redis } from "./redis-schema.js";
import { heapMb, host, milliseconds, name, port, integer, nonEmpty } from "./value-types.js";
import { worker } from "./worker-schema.js";

// The `gateway` section of the configuration.

const gateway = z
  .strictObject({
    host: host.default("127.0.0.1").describe("Address that the gateway listens on."),
    port: port.default(5_000).describe("HTTP port of the gateway."),
    heapMb: heapMb.describe(
      "JavaScript heap limit in MB for a gateway started by `taskmesh up`. See also " +
        "limits.bodiesBytes.",
    ),
    retryForMs: milliseconds(0, 60_000)
      .default(5_000)
      .describe("How long the gateway waits for a leader before returning 503."),
    certificate: nonEmpty
      .optional()
      .describe(
        "HTTPS certificate file that browsers trust. Default: the `tls` certificate, or " +
          "plain HTTP without one.",
      ),
    key: nonEmpty.optional().describe("Private key file for `certificate`."),
    clients: z
      .enum(["anybody", "certified"])
      .optional()
      .describe(
        "Whether the gateway requires a mesh certificate from its clients. Default: it does if " +
          "the mesh has TLS and no tokens.",
      ),
    readOnly: z
      .boolean()
      .default(false)
      .describe("Read-only mode: reject every request except GET and HEAD."),
  })
  .refine(({ certificate, key }) => (certificate === undefined) === (key === undefined), {
    path: ["certificate"],
    error: "must be set together with gateway.key",
  })
  .prefault({});

const NODE_ID_RULE =
  "must be 1 to 63 characters from a-z, A-Z, 0-9, ., _ and -, starting with a letter " +
  "or a digit";
const WILDCARD_PROBLEM = "is a wildcard address, which peers cannot connect to";

const nodes = z
  .strictObject({
    count: integer(1, 50)
      .default(3)
      .describe(
        "Number of nodes started by `taskmesh up`, or required to bootstrap a mesh from " +
          "separately started nodes.",
      ),
    voters: integer(1, 7)
      .refine((value) => value % 2 === 1, {
        error: "must be odd (1, 3, 5 or 7): an even number adds no fault tolerance",
      })
      .default(3)
      .describe(
        "Number of Raft voters: 1, 3, 5 or 7. A majority must be available. Additional " +
          "nodes are learners, which also run tasks.",
      ),
    replaceVoterAfterMs: milliseconds(1_000, 86_400_000)
      .default(30_000)
      .describe(
        "Replace a voter with a learner after it has been unreachable for this long. " +
          "Should exceed a node's restart time.",
      ),
    removeLearnerAfterMs: milliseconds(1_000, 604_800_000)
      .default(300_000)
      .describe("Remove a learner after it has been unreachable for this long."),
    id: z
      .string()
      .regex(/^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/, NODE_ID_RULE)
      .optional()
      .describe("Node ID for `taskmesh node` if --id is omitted."),
    host: host
      .default("127.0.0.1")
      .describe(
        "Address that nodes listen on. Peers also connect to it unless `advertise` is set.",
      ),
    grpcPort: port
      .default(50_051)
      .describe(
        "gRPC port for `taskmesh node` if --port is omitted. `taskmesh up` assigns " +
          "consecutive ports starting here.",
      ),
    advertise: z
      .strictObject({
        host: host
          .refine((value) => !isWildcard(value), WILDCARD_PROBLEM)
          .optional()
          .describe(
            "Host name or address that peers connect to, if different from the listen address. " +
              "Required if `host` is 0.0.0.0 or ::.",
          ),
        port: port
          .optional()
          .describe(
            "Port that peers connect to, if different from the listen port. `taskmesh up` " +
              "assigns consecutive ports starting here.",
          ),
      })
      .prefault({}),
    dataDir: nonEmpty
      .default(".taskmesh")
      .describe("Directory for Raft logs and for the data of the Redis started by `taskmesh up`."),
    heapMb: heapMb.describe(
      "JavaScript heap limit in MB for each node started by `taskmesh up`. A lower limit " +
        "also makes V8 collect garbage sooner.",
    ),
  })
  .refine((value) => !isWildcard(value.host) || value.advertise.host !== undefined, {
    path: ["host"],
    error: `${WILDCARD_PROBLEM}: set nodes.advertise.host, too`,
  })
  .prefault({});

export const MIN_HEARTBEATS_PER_TIMEOUT = 3;

const raft = z
  .strictObject({
    tickMs: milliseconds(5, 1_000)
      .default(50)
      .describe("Duration of a tick, the unit of `heartbeatTicks` and `electionTicks`."),
    heartbeatTicks: integer(1, 100)
      .default(2)
      .describe("Ticks between heartbeats. An idle leader waits up to twice as long."),
    electionTicks: integer(3, 1_000)
      .default(12)
      .describe("Election timeout in ticks, randomized in [n, 2n)."),
    maxAppendBytes: integer(1_024, 16_777_216)
      .default(1_048_576)
      .describe("Maximum size of an append message."),
    maxInflightAppends: integer(1, 4_096)
      .default(128)
      .describe("Maximum appends in flight per follower."),
    maxUncommittedBytes: integer(65_536, 1_073_741_824)
      .default(67_108_864)
      .describe("Limit on pending proposals; above it, submissions return 503 with Retry-After."),
    segmentBytes: integer(65_536, 1_073_741_824)
      .default(16_777_216)
      .describe("Size at which a log segment is closed."),
    snapshotEveryEntries: integer(100, 100_000_000)
      .default(100_000)
      .describe("Take a snapshot and compact the log after this many entries."),
    snapshotEveryBytes: integer(65_536, 68_719_476_736)
      .default(268_435_456)
      .describe(
        "Also take a snapshot after this many bytes of entries. Neither limit applies until " +
          "the new entries reach the size of the previous snapshot. A quiet mesh takes one sooner.",
      ),
    keepEntries: integer(0, 10_000_000)
      .default(20_000)
      .describe(
        "Recent entries retained after compaction, so that lagging nodes and a Redis that " +
          "lost recent writes can catch up.",
      ),
    keepBytes: integer(0, 68_719_476_736)
      .default(67_108_864)
      .describe("Maximum total size of the entries that `keepEntries` retains."),
  })
  .refine((value) => value.heartbeatTicks * MIN_HEARTBEATS_PER_TIMEOUT <= value.electionTicks, {
    path: ["electionTicks"],
    error: `must be at least ${MIN_HEARTBEATS_PER_TIMEOUT} times heartbeatTicks`,
  })
  .prefault({});

/** Half of this holds the largest result in a record, or a full record of the largest notices. */
export const MIN_EVENT_BYTES = 5_242_880;

const events = z
  .strictObject({
    maxEntries: integer(100, 10_000_000)
      .default(10_000)
      .describe(
        "Approximate number of event records that Redis retains for reconnecting watchers. " +
          "Each holds up to 128 changes from one log entry (0.1 to 9 KB).",
      ),
    maxBytes: integer(MIN_EVENT_BYTES, 68_719_476_736)
      .default(134_217_728)
      .describe(
        "Approximate maximum size of the event records; the oldest are removed first. It is " +
          "lowered to 10% of Redis's maxmemory, but not below 5 MiB. Results over 1.5 MiB have " +
          "a separate limit of the same size.",
      ),
  })
  .prefault({});

const history = z
  .strictObject({
    maxBytes: integer(0, 68_719_476_736)
      .default(134_217_728)
      .describe(
        "Approximate maximum size of the 30 days of statistics in Redis; detail is removed " +
          "first. It is lowered to 10% of Redis's maxmemory. 0 stops recording.",
      ),
  })
  .prefault({});

const DAY_MS = 86_400_000;

const retentionRule = (maxAgeMs: number, maxCount: number) =>
  z
    .strictObject({
      maxAgeMs: milliseconds(0, 3_650 * DAY_MS)
        .default(maxAgeMs)
        .describe("How long to retain a task after it finishes."),
      maxCount: integer(0, 1_000_000_000)
        .default(maxCount)
        .describe("Maximum number of retained tasks; the oldest are removed first."),
      maxBytes: z
        .int()
        .min(0)
        .optional()
        .describe(
          "Maximum total size of the retained tasks; the oldest are removed first. By default, " +
            "completed and cancelled tasks are trimmed when Redis nears its maxmemory, or to 1 GiB " +
            "each if it has none, and dead letters have no size limit.",
        ),
    })
    .prefault({});

const retention = z
  .strictObject({
    completed: retentionRule(7 * DAY_MS, 500_000),
    dead: retentionRule(180 * DAY_MS, 100_000),
    // The retry of a dead letter restores the tasks that were cancelled with it.
    cancelled: retentionRule(180 * DAY_MS, 100_000),
    eraseWithinMs: milliseconds(1_000, 3_650 * DAY_MS)
      .default(DAY_MS)
      .describe(
        "A deleted task leaves every node's log and snapshots, the event history and Redis's " +
          "append-only file within this time.",
      ),
  })
  .prefault({})
  .describe("Retention of finished tasks. Tasks beyond these limits are permanently deleted.");

const backups = z
  .strictObject({
    intervalMs: milliseconds(1_000, 365 * DAY_MS)
      .optional()
      .describe("How often each node backs up its data. Default: never."),
    keep: integer(1, 10_000)
      .default(7)
      .describe("Number of scheduled backups that each node keeps; the oldest are deleted first."),
    folder: nonEmpty
      .optional()
      .describe("Directory for scheduled backups. Default: `backups` in nodes.dataDir."),
  })
  .prefault({})
  .describe("Scheduled backups. A deleted task remains in the backups taken before its erasure.");

const tasks = z
  .strictObject({
    acceptUnknownTypes: z
      .boolean()
      .default(false)
      .describe(
        "Accept tasks of a type that no worker has ever declared; they wait for one that does.",
      ),
  })
  .prefault({});

const chaos = z
  .strictObject({
    enabled: z
      .boolean()
      .default(false)
      .describe(
        "Allow fault injection: cut, delay or drop traffic between nodes, gateway and " +
          "Redis, and freeze or kill nodes started by `taskmesh up`.",
      ),
    seed: integer(0, 4_294_967_295).default(1).describe("Random seed for fault injection."),
  })
  .prefault({});

const log = z
  .strictObject({
    level: z
      .enum(["trace", "debug", "info", "warn", "error", "fatal", "silent"])
      .default("info")
      .describe("Minimum log level."),
    format: z
      .enum(["auto", "pretty", "json"])
      .default("auto")
      .describe("auto: pretty on a terminal, JSON elsewhere."),
  })
  .prefault({});

const metrics = z
  .strictObject({
    enabled: z.boolean().default(true).describe("Collect node metrics and serve /metrics."),
    host: host.default("127.0.0.1").describe("Address at which nodes serve /metrics."),
    port: port
      .optional()
      .describe(
        "Metrics port for `taskmesh node`. `taskmesh up` assigns consecutive ports " +
          "starting here. Default: any free port, listed by the gateway at GET " +
          "/metrics/targets.",
      ),
  })
  .prefault({})
  .describe("Prometheus metrics for nodes. The gateway serves its own metrics on its HTTP port.");

/** Validates each section independently, without cross-section rules. Rejects unknown keys. */
export const incompleteConfigSchema = z.strictObject({
  $schema: z.string().optional(),
  mesh: name.default("taskmesh").describe("Mesh name, used in the prefix of its Redis keys."),
  redis,
  nodes,
  gateway,
  tls,
  access,
  encryption,
  raft,
  worker,
  retries,
  limits,
  events,
  history,
  retention,
  backups,
  tasks,
  queue,
  queues,
  balancer,
  chaos,
  metrics,
  log,
});

/** Encryption adds a third to the size, and a task's input must fit in one 64 MiB message between nodes. */
const MAX_ENCRYPTED_BODY_BYTES = 41_943_040;

/** The full schema, including cross-section rules. */
export const configSchema = incompleteConfigSchema.superRefine((config, context) => {
  const reject = (setting: string, message: string): void =>
    context.addIssue({ code: "custom", path: setting.split("."), message });
  const { tokensFile, meshTokenFile, jwt } = config.access;
  const hasTls = config.tls.folder !== undefined;
  for (const setting of hasTls || config.tls.insecure ? [] : exposedHosts(config)) {
    reject(
      setting,
      'is open to the network without TLS: set tls.folder (create it with "taskmesh certs init"), or tls.insecure',
    );
  }
  const isGatewayOpen = tokensFile === undefined && !requiresClientCertificate(config);
  const hasHttps = hasTls || config.gateway.certificate !== undefined;
  if (isGatewayOpen && hasHttps && !isLoopback(config.gateway.host) && !config.tls.insecure) {
    reject(
      "gateway.host",
      "would serve anyone, because TLS alone does not authenticate callers: set access.tokensFile and " +
        'access.meshTokenFile (create them with "taskmesh tokens"), or tls.insecure',
    );
  }
  if (config.gateway.clients === "certified" && !hasTls)
    reject("gateway.clients", "has no effect without TLS: set tls.folder");
  if (config.access.hidePayloads && tokensFile === undefined)
    reject("access.hidePayloads", "has no effect without tokens: set access.tokensFile");
  const keysUrl = URL.canParse(jwt?.keysUrl ?? "") ? new URL(jwt?.keysUrl ?? "") : undefined;
  if (keysUrl?.protocol === "http:" && !isLoopback(keysUrl.hostname) && !config.tls.insecure) {
    reject(
      "access.jwt.keysUrl",
      "would let anyone on the network supply the keys: use https://, or enable tls.insecure",
    );
  }
  // Mesh processes must be able to authenticate to each other.
  if (tokensFile !== undefined && !hasTls && meshTokenFile === undefined) {
    reject(
      "access.meshTokenFile",
      "is required with access.tokensFile unless TLS is enabled (tls.folder): create one " +
        'with "taskmesh tokens add mesh --role mesh --to <file>"',
    );
  }
  if (jwt !== undefined && tokensFile === undefined) {
    reject(
      "access.tokensFile",
      "is required with access.jwt, to provide a fallback token if the identity provider " +
        "is unavailable",
    );
  }
  const isEncrypted = config.encryption.keysFile !== undefined;
  if (isEncrypted && (config.limits.bodyBytes ?? 0) > MAX_ENCRYPTED_BODY_BYTES) {
    reject(
      "limits.bodyBytes",
      `must be at most ${MAX_ENCRYPTED_BODY_BYTES} when encryption is enabled (encryption.keysFile)`,
    );
  }
});

/** A mesh with TLS authenticates every caller: by token if it has tokens, and otherwise by certificate. */
export function requiresClientCertificate(
  config: Pick<Config, "gateway" | "tls" | "access">,
): boolean {
  const { clients } = config.gateway;
  if (clients !== undefined) return clients === "certified";
  return config.tls.folder !== undefined && config.access.tokensFile === undefined;
}

/** The servers that rely on the `tls` section and listen on a non-loopback address. */
function exposedHosts({ nodes, gateway, metrics }: Config): string[] {
  const hosts = {
    "nodes.host": nodes.host,
    "gateway.host": gateway.certificate === undefined ? gateway.host : "localhost",
    "metrics.host": metrics.enabled ? metrics.host : "localhost",
  };
  const exposed = Object.entries(hosts).filter(([, address]) => !isLoopback(address));
  return exposed.map(([setting]) => setting);
}

/** The configuration with all defaults applied. */
export type Config = Readonly<z.infer<typeof incompleteConfigSchema>>;
