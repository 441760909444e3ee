// The calls about the mesh itself: its workers, its leader, its health.
import { z } from "zod";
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
  taskCounts,
} from "./answer-parts.js";
import type { DescribedCalls } from "./described-call.js";
import { byNodeId } from "./path-parts.js";

export const worker = z
  .object({
    id: z.string(),
    address: z.string(),
    role: role.or(z.literal("external")).describe("`external`: a process that is no node."),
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
    types: z.array(z.string()).describe("Types of task that it handles."),
    host: z.string(),
    pid: count,
    version: z.string(),
    relativeServiceTime: z
      .number()
      .describe("How many times longer than the middle node it takes for the same types."),
    stalls: count.describe("How often its event loop stood still for longer than its lease."),
    longestStallMs: count,
    heldTypes: z.array(z.string()).describe("Types that it cannot start now."),
    handlerTrouble: z
      .string()
      .describe("Why it is stuck, or why its handler host restarts.")
      .nullable(),
    certificateTrouble: z
      .string()
      .describe("What is wrong with its certificate, its tokens or its keys, or soon will be.")
      .nullable(),
    blockingTypes: z
      .array(z.object({ type: z.string(), count, longestMs: count }))
      .describe("Types whose handlers let nothing else run."),
    reachability: z.enum(["direct", "through-peers", "none", "unknown"]),
    clockAheadMs: z.int().describe("How far its clock is ahead of real time.").nullable(),
    attachedBy: z.string().describe("The node by which an external worker is attached.").nullable(),
    queues: z.array(z.string()).describe("Queues whose tasks it takes; empty: all."),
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

const countsWithQueues = taskCounts
  .extend({
    queues: z
      .array(z.object({ name: z.string(), pending: count, paused: z.boolean() }))
      .meta({ examples: [[{ name: "default", pending: 0, paused: false }]] }),
  })
  .describe("Null while Redis does not answer.")
  .nullable();

const cluster = z.object({
  mesh: z.string().meta({ examples: ["taskmesh"] }),
  meshId: anId,
  nodeId: aNode.describe("The node that answered."),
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
      impaired: z.boolean().describe("Cut, delayed or made lossy on purpose."),
      sentMessages: count,
      droppedMessages: count,
    }),
  ),
  redis: redisState,
  counts: countsWithQueues,
  balancer: z.object({ policy: z.string().meta({ examples: ["least-loaded"] }) }),
  version: count.describe("What the mesh speaks: the latest that all its members understand."),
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
    .meta({ description: "The first hundred.", examples: [[]] }),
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
  description: "The nodes that run tasks, and Raft as they see it.",
  calls: {
    "GET /workers": {
      id: "listWorkers",
      summary: "List workers",
      answer: z.object({
        workers: z.array(worker),
        logTime: z
          .object({ now: date, aheadMs: z.int(), refusedJumps: count })
          .describe("What entries of the log are stamped with.")
          .nullable(),
      }),
    },
    "POST /workers/{id}/drain": {
      id: "drainWorker",
      summary: "Take a worker out of work",
      description: "It finishes what it runs, takes no more, and gives up its vote.",
      path: byNodeId,
      changes: true,
      answer: worker,
      errors: ["not_found", "last_worker"],
    },
    "GET /cluster": { id: "getCluster", summary: "Raft as a node sees it", answer: cluster },
    "POST /cluster/transfer": {
      id: "transferLeadership",
      summary: "Hand leadership over",
      changes: true,
      body: {
        schema: transferBody,
        optional: true,
        examples: { "To the follower that is furthest": {}, "To a node": { to: "n3" } },
      },
      answer: z.object({ leader: z.object({ id: aNode, term: count }) }),
    },
    "POST /cluster/verify": {
      id: "verify",
      summary: "Hold Redis and the log against one another",
      description: "Reads every task while the mesh goes on working.",
      answer: verified,
    },
    "GET /health": {
      id: "getHealth",
      summary: "How the mesh is, in words",
      local: true,
      statuses: { 200: "Healthy, or degraded: work goes on.", 503: "Nothing can be submitted." },
      answer: health,
    },
    "GET /health/live": {
      id: "getLiveness",
      summary: "Probe: the process runs",
      local: true,
      answer: z.object({ status: z.literal("live") }),
    },
    "GET /health/ready": {
      id: "getReadiness",
      summary: "Probe: a leader is known",
      local: true,
      answer: z.object({ status: z.literal("ready") }),
      errors: ["not_ready"],
    },
  },
};
