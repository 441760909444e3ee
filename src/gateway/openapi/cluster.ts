// The calls about the mesh itself: its workers, its leader, its health.
import { z } from "zod";
import { COUNTS } from "../../contract/resources/cluster.js";
import { transferBody } from "../routes/cluster.js";
import {
  address,
  anId,
  aNode,
  count,
  date,
  leader,
  redisState,
  role,
  schemaOf,
} from "../../contract/resources/schemas.js";
import type { DescribedCalls } from "./described-call.js";
import { byNodeId } from "./path-parts.js";

export const worker = z
  .object({
    id: z.string(),
    address: z.string(),
    role: role
      .or(z.literal("external"))
      .describe("`external`: a worker process that is not a node."),
    state: z
      .enum(["active", "draining", "drained", "lost", "unknown"])
      .describe("`lost`: not responding. It may still own tasks; see `releaseInMs`."),
    releaseInMs: count
      .describe(
        "For a silent worker that still owns tasks: the maximum time until they are released.",
      )
      .optional(),
    concurrency: count,
    running: count,
    completed: count,
    failed: count,
    labels: z.array(z.string()),
    types: z.array(z.string()).describe("Task types that it handles."),
    host: z.string(),
    pid: count,
    version: z.string(),
    relativeServiceTime: z
      .number()
      .describe("Its run time relative to the median node, for the same task types."),
    stalls: count.describe("Number of event loop stalls (over 600 ms by default)."),
    longestStallMs: count,
    heldTypes: z.array(z.string()).describe("Types that it cannot start now."),
    handlerTrouble: z
      .string()
      .describe("Why it is stuck, or why its handler host restarts.")
      .nullable(),
    certificateTrouble: z
      .string()
      .describe("Current or upcoming problems with its certificate, tokens or keys.")
      .nullable(),
    blockingTypes: z
      .array(z.object({ type: z.string(), count, longestMs: count }))
      .describe("Types whose handlers block the event loop."),
    reachability: z.enum(["direct", "through-peers", "none", "unknown"]),
    clockAheadMs: z.int().describe("How far its clock is ahead of real time.").nullable(),
    attachedBy: z.string().describe("The node that an external worker is connected to.").nullable(),
    queues: z.array(z.string()).describe("Queues that it serves; empty means all."),
    lastSeen: date.nullable(),
  })
  .meta({
    examples: [
      {
        id: "n1",
        address: "127.0.0.1:50051",
        role: "leader",
        state: "active",
        concurrency: 20,
        running: 1,
        completed: 480,
        failed: 2,
        labels: ["gpu"],
        types: ["process", "sleep"],
        host: "box",
        pid: 4711,
        version: "0.1.0",
        relativeServiceTime: 1,
        stalls: 0,
        longestStallMs: 0,
        heldTypes: [],
        handlerTrouble: null,
        certificateTrouble: null,
        blockingTypes: [],
        reachability: "direct",
        clockAheadMs: 0,
        attachedBy: null,
        queues: [],
        lastSeen: "2030-01-31T12:00:00.000Z",
      },
    ],
  });

const countsWithQueues = schemaOf(COUNTS);

const cluster = z.object({
  mesh: z.string().meta({ examples: ["taskmesh"] }),
  meshId: anId,
  nodeId: aNode.describe("The node that responded."),
  term: count,
  leader,
  lastIndex: count,
  commitIndex: count,
  appliedIndex: count,
  redisAppliedIndex: count,
  members: z.array(
    z.object({
      id: aNode,
      address,
      role,
      voter: z.boolean(),
      matchIndex: count,
      reachable: z.boolean(),
    }),
  ),
  links: z.array(
    z.object({
      from: aNode,
      to: aNode.meta({ examples: ["n2"] }),
      connected: z.boolean(),
      impaired: z.boolean().describe("Whether the link has an injected fault."),
      sentMessages: count,
      droppedMessages: count,
    }),
  ),
  redis: redisState,
  counts: countsWithQueues,
  balancer: z.object({ policy: z.string().meta({ examples: ["least-loaded"] }) }),
  version: count.describe("The active mesh version: the latest that all members support."),
});

const verified = z.object({
  consistent: z.boolean().meta({ examples: [true] }),
  tasks: count,
  assignments: count,
  tableIndex: count,
  redisIndex: count,
  tookMs: count,
  contradictionCount: count,
  contradictions: z
    .array(z.object({ taskId: z.string().nullable(), text: z.string() }))
    .meta({ description: "The first 100.", examples: [[]] }),
});

const health = z.object({
  status: z.enum(["healthy", "degraded", "unhealthy"]),
  leader,
  redis: redisState,
  workers: z.object({ total: count, active: count }).nullable(),
  queues: countsWithQueues,
  reasons: z.array(z.string()).meta({ description: "Why it is not healthy.", examples: [[]] }),
});

export const clusterCalls: DescribedCalls = {
  title: "Workers and cluster",
  description: "Workers, Raft state and health.",
  calls: {
    "GET /workers": {
      id: "listWorkers",
      summary: "List workers",
      answer: z.object({
        workers: z.array(worker),
        logTime: z
          .object({ now: date, aheadMs: z.int(), refusedJumps: count })
          .describe("The clock that timestamps log entries.")
          .nullable(),
      }),
    },
    "POST /workers/{id}/drain": {
      id: "drainWorker",
      summary: "Drain a worker",
      description: "The worker finishes its running tasks, accepts no new ones and stops voting.",
      path: byNodeId,
      changes: true,
      answer: worker,
      errors: ["not_found", "last_worker"],
    },
    "GET /cluster": { id: "getCluster", summary: "Read a node's Raft state", answer: cluster },
    "POST /cluster/transfer": {
      id: "transferLeadership",
      summary: "Transfer leadership",
      changes: true,
      body: {
        schema: transferBody,
        optional: true,
        examples: { "To the most up-to-date follower": {}, "To a node": { to: "n3" } },
      },
      answer: z.object({ leader: z.object({ id: aNode, term: count }) }),
    },
    "POST /cluster/verify": {
      id: "verify",
      summary: "Verify Redis against the log",
      description: "Reads every task without pausing the mesh.",
      answer: verified,
    },
    "GET /health": {
      id: "getHealth",
      summary: "Read the health of the mesh",
      local: true,
      statuses: {
        200: "Healthy, or degraded but still processing tasks.",
        503: "Tasks cannot be submitted.",
      },
      answer: health,
    },
    "GET /health/live": {
      id: "getLiveness",
      summary: "Liveness probe",
      local: true,
      answer: z.object({ status: z.literal("live") }),
    },
    "GET /health/ready": {
      id: "getReadiness",
      summary: "Readiness probe: a leader is known",
      local: true,
      answer: z.object({ status: z.literal("ready") }),
      errors: ["not_ready"],
    },
  },
};
