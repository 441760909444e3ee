// The response schema of GET /overview: a snapshot of the mesh and its recent events.
import { z } from "zod";
import { MACHINE_PARTS } from "../fitness.js";
import { address, nodeIdSchema, count, taskCounts } from "./schemas.js";

const node = z.object({
  id: nodeIdSchema,
  address,
  role: z.enum(["leader", "follower", "candidate", "pre-candidate", "learner", "unknown"]),
  /**
   * "lost": the leader has lost contact with it. "silent": this gateway has. "frozen": its process was suspended by
   * fault injection. "stopped": its process is not running.
   */
  state: z.enum(["active", "draining", "drained", "lost", "silent", "frozen", "stopped"]),
  /** Null while in contact. */
  silentForMs: z.number().describe("Time since this gateway last heard from the node.").nullable(),
  term: count,
  votedFor: nodeIdSchema.nullable(),
  heardLeaderMsAgo: z.number().nullable(),
  leaseLeftMs: z.number().nullable(),
  log: z
    .object({
      first: count,
      last: count,
      durable: count,
      commit: count,
      applied: count,
      snapshot: count,
    })
    .describe("Indexes of its log."),
  /** Absent in older recordings. */
  logTerms: z
    .array(z.object({ term: count, first: count, last: count }))
    .describe("The indexes of the last 32 terms of its log.")
    .optional(),
  running: count,
  concurrency: count,
  completed: count,
  failed: count,
  clockAheadMs: z.number().nullable(),
  stalls: count,
  pid: count.nullable(),
  labels: z.array(z.string()).meta({ examples: [[]] }),
});

const link = z.object({
  from: nodeIdSchema,
  to: nodeIdSchema.meta({ examples: ["n2"] }),
  rttMs: z.number().describe("Round-trip time.").nullable(),
  state: z.enum(["up", "down", "unknown"]),
  impaired: z
    .object({
      cut: z.boolean(),
      delayMs: count,
      jitterMs: count,
      loss: z.number(),
      healsInMs: z.number().nullable(),
    })
    .nullable()
    .meta({ description: "The injected fault.", examples: [null] }),
});

const worker = z.object({
  id: z.string().meta({ examples: ["worker~2780a727"] }),
  host: z.string().meta({ examples: ["box"] }),
  pid: count,
  state: z.enum(["active", "draining", "drained", "lost", "unknown"]),
  paused: z.boolean(),
  heldTypes: z
    .array(z.string())
    .meta({ description: "Types that it cannot start now.", examples: [[]] }),
  attachedBy: nodeIdSchema.nullable(),
  running: count,
  concurrency: count,
  completed: count,
  failed: count,
});

export const machineFindings = z
  .array(
    z.object({
      node: nodeIdSchema.describe("Null if it concerns the whole mesh.").nullable(),
      part: z.enum(MACHINE_PARTS),
      peer: nodeIdSchema.describe("For a link: the node at the other end.").nullable(),
      message: z.string(),
    }),
  )
  .meta({ description: "The parts of machines that do not work.", examples: [[]] });

const id = z.string().meta({ examples: ["lq3k2v1a-17"] });
const atMs = z.number().meta({
  description: "Milliseconds since 1970, by this gateway's clock.",
  examples: [1_895_990_400_000],
});

const frame = z.object({
  id,
  atMs,
  mesh: z.string().meta({ examples: ["taskmesh"] }),
  health: z
    .object({
      status: z.enum(["healthy", "degraded", "unhealthy"]),
      reasons: z.array(z.object({ code: z.string(), message: z.string() })),
    })
    .meta({ examples: [{ status: "healthy", reasons: [] }] }),
  findings: machineFindings,
  term: count,
  leaderId: nodeIdSchema.nullable(),
  nodes: z.array(node),
  workers: z.array(worker).describe("External workers."),
  links: z.array(link),
  redis: z
    .object({
      connected: z.boolean(),
      appliedIndex: count.nullable(),
      error: z.string().nullable(),
    })
    .meta({ examples: [{ connected: true, appliedIndex: 42, error: null }] }),
  rates: z.object({
    submittedPerSecond: z.number(),
    startedPerSecond: z.number(),
    completedPerSecond: z.number(),
    failedPerSecond: z.number(),
    entriesPerSecond: z.number(),
  }),
  /** Task counts by state. Null until they have been read from Redis. */
  counts: taskCounts.nullable(),
  chaos: z.object({ enabled: z.boolean(), processes: z.boolean() }),
  readOnly: z.boolean(),
});

const event = z
  .object({
    id,
    atMs,
    nodeId: z.string().nullable(),
    term: count.nullable(),
    kind: z.enum([
      "pre-vote",
      "campaign",
      "vote",
      "leader",
      "step-down",
      "lease-lost",
      "lease-gained",
      "member-added",
      "member-removed",
      "promoted",
      "drain",
      "transfer",
      "link",
      "process",
      "redis",
      "snapshot",
      "health",
    ]),
    text: z.string().describe("One plain sentence."),
    concept: z.string().describe("Page of docs/concepts that explains it.").nullable(),
    section: z.string().describe("Section of Ongaro's Raft dissertation.").nullable(),
    /** The structured data behind the text, for rendering. */
    facts: z.record(z.string(), z.unknown()),
  })
  .meta({
    examples: [
      {
        id: "lq3k2v1a-18",
        atMs: 1_895_990_400_000,
        nodeId: "n2",
        term: 7,
        kind: "pre-vote",
        text: "n2 has not heard from a leader for 700 ms and starts a pre-vote",
        concept: "pre-vote",
        section: "§9.6",
        facts: {},
      },
    ],
  });

export const overview = z.object({ frame, happenings: z.array(event) });
