// The public API, one row per operation. Nodes, gateways and clients derive their services,
// forwarding, access checks, routes and stubs from it. The SDK loads this file, so HTTP schemas and
// descriptions are in src/gateway/routes, under the same names.
import { ChaosServiceService } from "../gen/mesh/v1/chaos_service.js";
import { ClusterServiceService } from "../gen/mesh/v1/cluster_service.js";
import { QueueServiceService } from "../gen/mesh/v1/queue_service.js";
import { ScheduleServiceService } from "../gen/mesh/v1/schedule_service.js";
import { StreamServiceService } from "../gen/mesh/v1/stream_service.js";
import { TaskServiceService } from "../gen/mesh/v1/task_service.js";

/**
 * The permission that a call requires. "public" covers probes and pages without data, "find" covers
 * node discovery, "monitor" the metrics, and "mesh" covers calls between nodes, which could take over a mesh.
 */
export type Right =
  "public" | "find" | "monitor" | "read" | "submit" | "operate" | "admin" | "mesh";

export const SERVICES = {
  tasks: TaskServiceService,
  streams: StreamServiceService,
  queues: QueueServiceService,
  schedules: ScheduleServiceService,
  cluster: ClusterServiceService,
  chaos: ChaosServiceService,
} as const;

export type ServiceName = keyof typeof SERVICES;
type Methods = typeof TaskServiceService &
  typeof StreamServiceService &
  typeof QueueServiceService &
  typeof ScheduleServiceService &
  typeof ClusterServiceService &
  typeof ChaosServiceService;
export type RpcName = keyof Methods;
export type RequestOf<Name extends RpcName> = ReturnType<Methods[Name]["requestDeserialize"]>;
export type ResponseOf<Name extends RpcName> = ReturnType<Methods[Name]["responseDeserialize"]>;

/** The keys of the rows of `Table` that match `Shape`. */
export type NamesWith<Table, Shape> = {
  [Name in keyof Table]: Table[Name] extends Shape ? Name : never;
}[keyof Table];
export type UnaryName = NamesWith<Methods, { responseStream: false }>;
/** The streams that carry calls of a unary operation. */
export type CarrierName = NamesWith<Methods, { requestStream: true }>;

interface OperationRow {
  /** Omitted if only gRPC offers the operation. */
  readonly route?: `${"GET" | "POST" | "PUT" | "PATCH" | "DELETE"} /${string}`;
  readonly right: Right;
  /** The request carries an `operation` id, so it takes effect once however often it is sent. */
  readonly changes?: true;
}

export interface RpcRow extends OperationRow {
  /**
   * How the call is restricted for a caller who may access only some queues.
   * - "queue": `name` must be one of those queues.
   * - "limit": `name` is that of a limit, and must be listed like a queue.
   * - "task": `id` must be a task in one of them.
   * - "filter": `filter` is reduced to them.
   * - "custom": src/node/api/scoping has a rule for this call.
   * - "none": the call reveals nothing about a queue, or its right cannot be scoped.
   */
  readonly scope: "queue" | "limit" | "task" | "filter" | "custom" | "none";
  /**
   * Which node serves the call.
   * - "any": every node responds.
   * - "leader-preferred": every node responds, but clients try the leader first.
   * - "leader": other nodes forward the call.
   * - "leader-batched": the handler forwards it, combined with concurrent calls.
   */
  readonly runsOn: "any" | "leader-preferred" | "leader" | "leader-batched";
  /** A write that is safe to resend without an `operation` id. A lost response is "outcome_unknown". */
  readonly idempotentWrite?: true;
  /** An empty `id` is rejected as missing instead of reported as not found. */
  readonly requiresId?: true;
  /** The timeout of a client's first attempt, if the default is too short. */
  readonly tryMs?: number;
  /** A call can read many records, so a node runs only a few at a time. */
  readonly scans?: true;
  /** Each message of this stream is a call of that operation, with its scoping and forwarding. */
  readonly carries?: UnaryName;
}

type IfField<Name extends RpcName, Field, Then, Else = never> = Field extends keyof RequestOf<Name>
  ? Then
  : Else;

/** Rejects a row that does not fit its request message. */
type CheckedRow<Name extends RpcName> = RpcRow & {
  scope:
    | "custom"
    | "none"
    | IfField<Name, "name", "queue" | "limit">
    | IfField<Name, "id", "task">
    | IfField<Name, "filter", "filter">;
  requiresId?: IfField<Name, "id", true>;
} & IfField<Name, "operation", { changes: true; runsOn: "leader" }, { changes?: never }> &
  (Name extends UnaryName ? unknown : { scope: "custom" | "none"; runsOn: "any" });

/** For calls that wait for Redis to catch up, or for an election. */
const SLOW_ATTEMPT_TIMEOUT_MS = 4_000;
/** For calls that wait for every node and gateway. */
const TOKEN_CHANGE_TIMEOUT_MS = 8_000;
/** For calls that read every task. */
const FULL_READ_TIMEOUT_MS = 600_000;

const CHANGE = { right: "operate", runsOn: "leader", changes: true } as const;
const SLOW_CHANGE = { ...CHANGE, tryMs: SLOW_ATTEMPT_TIMEOUT_MS } as const;
const LEADER_READ = { right: "read", runsOn: "leader" } as const;

/** Operations that nodes serve, by RPC name. */
export const RPCS = {
  submitTask: { route: "POST /tasks", right: "submit", scope: "custom", runsOn: "leader-batched" },
  submitTasks: {
    route: "POST /tasks/batch",
    right: "submit",
    scope: "custom",
    runsOn: "leader-batched",
  },
  streamSubmissions: { right: "submit", scope: "none", runsOn: "any", carries: "submitTasks" },
  getTask: {
    route: "GET /tasks/:id",
    right: "read",
    scope: "task",
    runsOn: "any",
    requiresId: true,
  },
  streamTaskReads: { right: "read", scope: "none", runsOn: "any", carries: "getTask" },
  listTasks: { route: "GET /tasks", right: "read", scope: "custom", runsOn: "any", scans: true },
  listTaskLogs: {
    route: "GET /tasks/:id/logs",
    right: "read",
    scope: "custom",
    runsOn: "any",
    requiresId: true,
  },
  appendTaskLog: {
    right: "operate",
    scope: "task",
    runsOn: "leader-preferred",
    requiresId: true,
    idempotentWrite: true,
  },
  streamLogAppends: { right: "operate", scope: "none", runsOn: "any", carries: "appendTaskLog" },
  listTaskResults: {
    route: "GET /tasks/:id/results",
    right: "read",
    scope: "custom",
    runsOn: "any",
    requiresId: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  listTaskSteps: {
    route: "GET /tasks/:id/steps",
    right: "read",
    scope: "custom",
    runsOn: "any",
    requiresId: true,
  },
  syncWorkflow: { right: "operate", scope: "custom", runsOn: "any", requiresId: true },
  listKnownChildren: { right: "operate", scope: "custom", runsOn: "any", requiresId: true },
  recordSteps: {
    right: "operate",
    scope: "custom",
    runsOn: "leader",
    idempotentWrite: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  streamSteps: { right: "operate", scope: "none", runsOn: "any", carries: "recordSteps" },
  sendEvent: {
    route: "POST /tasks/:id/events/:name",
    right: "submit",
    scope: "task",
    runsOn: "leader",
    idempotentWrite: true,
    requiresId: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  whyTask: {
    route: "GET /tasks/:id/why",
    right: "read",
    scope: "custom",
    runsOn: "leader",
    requiresId: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  cancelTask: {
    route: "DELETE /tasks/:id",
    right: "operate",
    scope: "custom",
    runsOn: "leader",
    changes: true,
    requiresId: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  retryTask: {
    route: "POST /tasks/:id/retry",
    right: "operate",
    scope: "custom",
    runsOn: "leader",
    changes: true,
    requiresId: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  editTask: {
    route: "PATCH /tasks/:id",
    right: "operate",
    scope: "task",
    runsOn: "leader",
    changes: true,
    requiresId: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  deleteTask: {
    route: "POST /tasks/:id/delete",
    right: "operate",
    scope: "task",
    runsOn: "leader",
    changes: true,
    requiresId: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  countTasks: { right: "read", scope: "filter", runsOn: "any", scans: true },
  previewTasks: {
    route: "POST /tasks/actions/preview",
    right: "read",
    scope: "custom",
    runsOn: "leader",
    scans: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  changeTasks: { route: "POST /tasks/actions", scope: "custom", ...SLOW_CHANGE },
  watchTasks: { right: "read", scope: "custom", runsOn: "any" },
  appendChunks: {
    right: "operate",
    scope: "custom",
    runsOn: "any",
    idempotentWrite: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  readStreams: { right: "read", scope: "custom", runsOn: "any" },

  groupDeadLetters: {
    route: "GET /dead-letters/groups",
    scans: true,
    right: "read",
    scope: "filter",
    runsOn: "any",
  },
  retryDeadLetters: { route: "POST /dead-letters/retry", scope: "custom", ...SLOW_CHANGE },
  dropDeadLetters: { route: "DELETE /dead-letters", scope: "custom", ...SLOW_CHANGE },

  listQueues: { route: "GET /queues", right: "read", scope: "custom", runsOn: "leader" },
  getQueue: { route: "GET /queues/:name", right: "read", scope: "queue", runsOn: "leader" },
  streamQueueReads: { right: "read", scope: "none", runsOn: "any", carries: "getQueue" },
  limitQueue: { route: "PUT /queues/:name", scope: "queue", ...CHANGE },
  pauseQueue: { route: "POST /queues/:name/pause", scope: "queue", ...CHANGE },
  resumeQueue: { route: "POST /queues/:name/resume", scope: "queue", ...CHANGE },
  removeQueue: { route: "DELETE /queues/:name", scope: "queue", ...SLOW_CHANGE },
  listKeys: { route: "GET /keys", scope: "custom", ...LEADER_READ },
  getKey: { route: "GET /keys/:key", scope: "custom", ...LEADER_READ },
  limitKey: { route: "PUT /keys/:key", scope: "custom", ...SLOW_CHANGE },
  pauseKey: { route: "POST /keys/:key/pause", scope: "custom", ...SLOW_CHANGE },
  resumeKey: { route: "POST /keys/:key/resume", scope: "custom", ...SLOW_CHANGE },
  removeKey: { route: "DELETE /keys/:key", scope: "custom", ...SLOW_CHANGE },
  listLimits: { route: "GET /limits", scope: "custom", ...LEADER_READ },
  getLimit: { route: "GET /limits/:name", scope: "limit", ...LEADER_READ },
  setLimit: { route: "PUT /limits/:name", scope: "limit", ...SLOW_CHANGE },
  blockLimit: { route: "POST /limits/:name/block", scope: "limit", ...SLOW_CHANGE },
  deleteLimit: { route: "DELETE /limits/:name", scope: "limit", ...SLOW_CHANGE },
  readVariables: {
    right: "operate",
    scope: "queue",
    runsOn: "leader",
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  transact: {
    right: "operate",
    scope: "custom",
    runsOn: "leader",
    idempotentWrite: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  streamTransactions: { right: "operate", scope: "none", runsOn: "any", carries: "transact" },
  queryQueue: {
    right: "operate",
    scope: "queue",
    runsOn: "leader",
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  streamQueries: { right: "operate", scope: "none", runsOn: "any", carries: "queryQueue" },
  writeVariables: {
    right: "operate",
    scope: "queue",
    runsOn: "leader",
    idempotentWrite: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },

  listSchedules: { route: "GET /schedules", right: "read", scope: "custom", runsOn: "leader" },
  getSchedule: { route: "GET /schedules/:name", right: "read", scope: "custom", runsOn: "leader" },
  putSchedule: { route: "PUT /schedules/:name", scope: "custom", ...CHANGE },
  pauseSchedule: { route: "POST /schedules/:name/pause", scope: "custom", ...CHANGE },
  resumeSchedule: { route: "POST /schedules/:name/resume", scope: "custom", ...CHANGE },
  runSchedule: { route: "POST /schedules/:name/run", scope: "custom", ...SLOW_CHANGE },
  syncSchedules: { route: "POST /schedules/sync", scope: "custom", ...SLOW_CHANGE },
  deleteSchedule: { route: "DELETE /schedules/:name", scope: "custom", ...CHANGE },

  getCluster: { route: "GET /cluster", right: "find", scope: "custom", runsOn: "leader-preferred" },
  readRaftLog: {
    route: "GET /cluster/nodes/:id/log",
    right: "read",
    scope: "custom",
    runsOn: "any",
    scans: true,
  },
  getStatistics: {
    route: "GET /statistics",
    right: "read",
    scope: "custom",
    runsOn: "leader-preferred",
  },
  listWorkers: { route: "GET /workers", right: "read", scope: "custom", runsOn: "leader" },
  getAttention: {
    route: "GET /attention",
    right: "read",
    scope: "custom",
    runsOn: "leader",
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  drainWorker: {
    route: "POST /workers/:id/drain",
    right: "admin",
    scope: "none",
    runsOn: "leader",
    changes: true,
    requiresId: true,
  },
  transferLeadership: {
    route: "POST /cluster/transfer",
    right: "admin",
    scope: "none",
    runsOn: "leader",
    changes: true,
    tryMs: SLOW_ATTEMPT_TIMEOUT_MS,
  },
  verify: {
    route: "POST /cluster/verify",
    right: "admin",
    scope: "none",
    runsOn: "leader",
    tryMs: FULL_READ_TIMEOUT_MS,
  },
  compact: {
    route: "POST /cluster/compact",
    right: "admin",
    scope: "none",
    runsOn: "leader",
    tryMs: FULL_READ_TIMEOUT_MS,
  },
  compactNode: { right: "admin", scope: "none", runsOn: "any", tryMs: FULL_READ_TIMEOUT_MS },
  addToken: {
    right: "admin",
    scope: "none",
    runsOn: "leader",
    idempotentWrite: true,
    tryMs: TOKEN_CHANGE_TIMEOUT_MS,
  },
  revokeToken: {
    right: "admin",
    scope: "none",
    runsOn: "leader",
    idempotentWrite: true,
    tryMs: TOKEN_CHANGE_TIMEOUT_MS,
  },
  listTokens: { right: "admin", scope: "none", runsOn: "leader", tryMs: SLOW_ATTEMPT_TIMEOUT_MS },
  followTokens: { right: "admin", scope: "none", runsOn: "leader", tryMs: SLOW_ATTEMPT_TIMEOUT_MS },
  watchCluster: { right: "read", scope: "custom", runsOn: "any" },
  watchNode: { right: "read", scope: "none", runsOn: "any" },

  listLinks: { route: "GET /chaos/links", right: "read", scope: "none", runsOn: "any" },
  setLink: { route: "PUT /chaos/links", right: "admin", scope: "none", runsOn: "any" },
  healLinks: { route: "DELETE /chaos/links", right: "admin", scope: "none", runsOn: "any" },
} as const satisfies { [Name in RpcName]: CheckedRow<Name> };

/** Every operation: the RPCs, and the routes that have no RPC of their own. */
export const OPERATIONS = {
  ...RPCS,
  countWaitingTasks: { route: "GET /tasks/waiting", right: "read" },
  getTaskTree: { route: "GET /tasks/:id/tree", right: "read" },
  streamTask: { route: "GET /tasks/:id/stream", right: "read" },
  listJobSchedulers: { route: "GET /job-schedulers", right: "operate" },
  listDeadLetters: { route: "GET /dead-letters", right: "read" },
  watchEvents: { route: "GET /events", right: "read" },
  watchOverview: { route: "GET /overview", right: "read" },
  updateQueue: { route: "PATCH /queues/:name", right: "operate", changes: true },
  getHealth: { route: "GET /health", right: "read" },
  getLiveness: { route: "GET /health/live", right: "public" },
  getReadiness: { route: "GET /health/ready", right: "public" },
  getMachineReadiness: { route: "GET /health/machine", right: "public" },
  getMetrics: { route: "GET /metrics", right: "monitor" },
  listMetricsTargets: { route: "GET /metrics/targets", right: "monitor" },
  controlNode: { route: "POST /chaos/nodes/:id", right: "admin" },
  healAll: { route: "DELETE /chaos", right: "admin" },
  getSession: { route: "GET /session", right: "public" },
  logIn: { route: "POST /session", right: "public" },
  logOut: { route: "DELETE /session", right: "public" },
  listCalls: { route: "GET /", right: "public" },
  getOpenApi: { route: "GET /openapi.json", right: "public" },
  readDocs: { route: "GET /docs", right: "public" },
  readGrpcDocs: { route: "GET /docs/grpc", right: "public" },
} as const satisfies Record<string, OperationRow>;

export type RoutedName = NamesWith<typeof OPERATIONS, { route: string }>;

const HTTP_RIGHTS: ReadonlyMap<string | undefined, Right> = new Map([
  ...Object.values<OperationRow>(OPERATIONS).map(
    ({ route, right }): [string | undefined, Right] => [route, right],
  ),
  // Static files are not operations.
  ["GET /assets/*", "public"],
]);

/**
 * The right that a route requires. HEAD requires the same as GET.
 * @throws Error if the route has no row, which prevents the gateway from starting
 */
export function httpRight(method: string, pattern: string): Right {
  const route = `${method === "HEAD" ? "GET" : method} ${pattern}`;
  const right = HTTP_RIGHTS.get(route);
  if (right !== undefined) return right;
  throw new Error(`${route} has no row in src/contract/operations.ts: add one with its right`);
}
