// The public fields of workers and of the cluster.
import { Departure, type WorkerRecord } from "../../gen/mesh/v1/attention.js";
import type { BlockingType } from "../../gen/mesh/v1/blocking_type.js";
import type * as wire from "../../gen/mesh/v1/cluster_service.js";
import { NodeRole, WorkerReachability, WorkerState } from "../../gen/mesh/v1/cluster_service.js";
import {
  count,
  enumeration,
  flag,
  integer,
  type JsonOf,
  list,
  nodeId,
  number,
  table,
  taskId,
  text,
  textOrNull,
  texts,
  time,
} from "./fields.js";
import { COUNT_ROWS } from "./queue.js";

const role = enumeration({
  [NodeRole.UNSPECIFIED]: "unknown",
  [NodeRole.LEADER]: "leader",
  [NodeRole.FOLLOWER]: "follower",
  [NodeRole.CANDIDATE]: "candidate",
  [NodeRole.LEARNER]: "learner",
  [NodeRole.EXTERNAL]: "external",
  [NodeRole.UNRECOGNIZED]: "unknown",
});

const state = enumeration({
  [WorkerState.UNSPECIFIED]: "unknown",
  [WorkerState.ACTIVE]: "active",
  [WorkerState.DRAINING]: "draining",
  [WorkerState.DRAINED]: "drained",
  [WorkerState.LOST]: "lost",
  [WorkerState.UNRECOGNIZED]: "unknown",
});

const reachability = enumeration({
  [WorkerReachability.UNSPECIFIED]: "unknown",
  [WorkerReachability.DIRECT]: "direct",
  [WorkerReachability.THROUGH_PEERS]: "through-peers",
  [WorkerReachability.NONE]: "none",
  [WorkerReachability.UNRECOGNIZED]: "unknown",
});

const address = text.example("127.0.0.1:50051");

const BLOCKING_TYPE = table<BlockingType>()({ type: text, count, longestMs: count });

export const WORKER = table<wire.Worker, "homeQueues">()({
  id: nodeId,
  address,
  concurrency: count.example(20),
  running: count.example(1),
  completed: count.example(480),
  failed: count.example(2),
  labels: texts.example(["gpu"]),
  types: texts
    .describe("Task types that it handles; `*` is a fallback handler.")
    .example(["process", "sleep"]),
  host: text.example("box"),
  pid: count.example(4711),
  version: text.example("0.7.0"),
  relativeServiceTime: number.describe(
    "Its run time relative to the median node, for the same task types.",
  ),
  stalls: count.describe("Number of event loop stalls (over 600 ms by default)."),
  longestStallMs: count,
  heldTypes: texts.describe("Types that it cannot start now."),
  handlerTrouble: textOrNull.describe("Why it is stuck, or why its handler host restarts."),
  blockingTypes: list(BLOCKING_TYPE)
    .describe("Types whose handlers block the event loop.")
    .example([]),
  queues: texts.describe("Queues that it serves; empty means all."),
  certificateTrouble: textOrNull.describe(
    "Current or upcoming problems with its certificate, tokens or keys.",
  ),
  paused: flag
    .describe("Whether its application has paused it.")
    .from((worker) => worker.paused === true),
  releaseInMs: count
    .describe(
      "For a silent worker that still owns tasks: the maximum time until they are released.",
    )
    .optional(),
  role: role.describe("`external`: a worker process that is not a node.").example("leader"),
  state: state
    .describe("`lost`: not responding. It may still own tasks; see `releaseInMs`.")
    .example("active"),
  reachability: reachability.example("direct"),
  clockAheadMs: integer.nullable().describe("How far its clock is ahead of real time."),
  attachedBy: textOrNull.describe("The node that an external worker is connected to."),
  lastSeen: time
    .nullable(0)
    .example(time.sample)
    .from((worker) => worker.lastSeenMs),
});

const LOG_TIME = table<wire.LogTime, "reasons">()({
  now: time.from((clock) => clock.nowMs),
  aheadMs: integer,
  refusedJumps: count,
}).nullable();

export const DEPARTED_WORKER = table<WorkerRecord, "availableAtMs" | "homeQueues">()({
  id: text.example("worker~2780a727"),
  host: text.example("box"),
  pid: count.example(4711),
  types: texts.describe("The first 100, followed by `*` if it handled others."),
  queues: texts,
  labels: texts,
  departure: enumeration({
    [Departure.UNSPECIFIED]: "missing",
    [Departure.STOPPED]: "stopped",
    [Departure.DISCONNECTED]: "disconnected",
    [Departure.UNRESPONSIVE]: "unresponsive",
    [Departure.MISSING]: "missing",
    [Departure.UNRECOGNIZED]: "missing",
  }).example("stopped"),
  leftAt: time.from((worker) => worker.leftAtMs),
});

export const WORKERS = table<wire.ListWorkersResponse, "coverage">()({
  workers: list(WORKER),
  departed: list(DEPARTED_WORKER)
    .describe("External workers that left in the last day, newest first; at most 1,000.")
    .from(({ coverage }) => coverage?.departed ?? []),
  types: texts
    .describe("The task types that current and earlier workers have declared.")
    .from(({ coverage }) => coverage?.types ?? []),
  logTime: LOG_TIME.describe("The clock that timestamps log entries."),
});

type LeaderFields = "leaderId" | "leaderAddress" | "term";

export const LEADER = table<{ id: string; address: string; term: number }>()({
  id: nodeId,
  address,
  term: count,
})
  .nullable()
  .describe("Null if no leader is known.")
  .via(({ leaderId, leaderAddress, term }: Pick<wire.GetClusterResponse, LeaderFields>) =>
    leaderId === "" ? undefined : { id: leaderId, address: leaderAddress, term },
  );

export const REDIS = table<wire.RedisState>()({
  connected: flag.example(true),
  error: textOrNull,
}).via((redis: wire.RedisState | undefined) => redis ?? { connected: false, error: "" });

const QUEUE_COUNTS = table<wire.QueueCounts>()({
  name: text.example("default"),
  pending: count,
  paused: flag,
});

export const COUNTS = table<wire.TaskCounts>()({ ...COUNT_ROWS, queues: list(QUEUE_COUNTS) })
  .nullable()
  .describe("Null while Redis is unavailable.");

const MEMBER = table<wire.ClusterMember>()({
  id: nodeId,
  address,
  role: role.example("leader"),
  voter: flag.example(true),
  matchIndex: count,
  reachable: flag.example(true),
});

const LINK = table<wire.Link>()({
  from: nodeId,
  to: text.example("n2"),
  connected: flag.example(true),
  impaired: flag.describe("Whether the link has an injected fault."),
  sentMessages: count,
  droppedMessages: count,
});

const BALANCER = table<{ policy: string }>()({ policy: text.example("least-loaded") });

export const CLUSTER = table<
  wire.GetClusterResponse,
  | LeaderFields
  | "meshName"
  | "balancerPolicy"
  | "contradictions"
  | "slackMs"
  | "redisWaitMs"
  | "nowMs"
  | "maxDataBytes"
  | "fitness"
>()({
  mesh: text.example("taskmesh").from((cluster) => cluster.meshName),
  meshId: taskId,
  nodeId: nodeId.describe("The node that responded."),
  term: count,
  leader: LEADER.from((cluster) => cluster),
  lastIndex: count,
  commitIndex: count,
  appliedIndex: count,
  redisAppliedIndex: count,
  members: list(MEMBER),
  removed: texts
    .describe("Nodes that were drained and are no longer members. Null if the counts are omitted.")
    .nullable()
    .from((cluster) => cluster.removed?.ids),
  links: list(LINK),
  redis: REDIS,
  counts: COUNTS,
  balancer: BALANCER.from((cluster) => ({ policy: cluster.balancerPolicy })),
  version: count.describe("The active mesh version: the latest that all members support."),
});

export const CLUSTER_EVENT = table<wire.WatchClusterResponse, LeaderFields | "nodeId">()({
  term: count,
  leader: LEADER.from((cluster) => cluster),
  members: list(table<wire.MemberState>()({ id: nodeId, address, role, state })),
  redis: REDIS,
});

const CONTRADICTION = table<wire.Contradiction>()({ taskId: textOrNull, text });

export const VERIFICATION = table<wire.VerifyResponse>()({
  consistent: flag.example(true).from((response) => response.contradictionCount === 0),
  tasks: count,
  assignments: count,
  tableIndex: count,
  redisIndex: count,
  tookMs: count,
  contradictionCount: count,
  contradictions: list(CONTRADICTION).describe("The first 100.").example([]),
});

const MEMBER_COMPACTION = table<wire.MemberCompaction>()({
  id: nodeId,
  done: flag.example(true),
  reason: textOrNull.describe("Why the member is not done."),
});

export const COMPACTION = table<wire.CompactResponse>()({
  done: flag.example(true).from((response) => response.members.every(({ done }) => done)),
  index: count.describe("Covers the deletions up to this log index."),
  members: list(MEMBER_COMPACTION),
  redisRewritten: flag.describe("Whether Redis has rewritten its append-only file."),
});

export type CompactionJson = JsonOf<typeof COMPACTION>;
export type WorkerJson = JsonOf<typeof WORKER>;
export type DepartedWorkerJson = JsonOf<typeof DEPARTED_WORKER>;
export type WorkersJson = JsonOf<typeof WORKERS>;
export type ClusterJson = JsonOf<typeof CLUSTER>;
export type VerificationJson = JsonOf<typeof VERIFICATION>;
