// /workers, /cluster, /attention and /health. Health checks report a missing leader instead of waiting for one.
import { z } from "zod";
import { ATTENTION, PROBLEM_KINDS } from "../../contract/resources/attention.js";
import {
  CLUSTER,
  COMPACTION,
  VERIFICATION,
  WORKERS,
  WORKER,
} from "../../contract/resources/cluster.js";
import { RAFT_LOG, RAFT_LOG_LIMITS } from "../../contract/resources/raft-log.js";
import { validated } from "../http/validated.js";
import { operationOf } from "../http/idempotency.js";
import { unavailableProblem } from "../http/problem.js";
import { requirePresent } from "../../rpc/calls/responses.js";
import { wholeNumber } from "../schemas/query-schema.js";
import type { Section } from "./endpoint.js";
import { withClientSignal } from "./context.js";
import { readWithoutCounts } from "../overview/read-cluster.js";
import { readCondition } from "./mesh-condition.js";

const MAX_PROBLEMS_PER_KIND = 50;

const transferBody = z.strictObject({ to: z.string().min(1).max(256).optional() });

const raftLogQuery = z.strictObject({
  from: wholeNumber(0)
    .refine((index) => index !== 0, "must be a log index, which starts at 1")
    .meta({ type: "integer", minimum: 1 })
    .describe("The first index. Default: the newest entries.")
    .optional(),
  limit: wholeNumber(1, RAFT_LOG_LIMITS.entries)
    .describe(`Maximum number of entries. Default: ${RAFT_LOG_LIMITS.defaultEntries}.`)
    .optional(),
});

export const clusterSection = {
  title: "Workers and cluster",
  description: "Workers, Raft state and health.",
  endpoints: {
    listWorkers: {
      summary: "List workers",
      response: ({ workers }) => workers,
      handle: async ({ rpc }) => {
        return WORKERS.value(await rpc({ history: true }));
      },
    },
    drainWorker: {
      summary: "Drain a worker",
      description: "The worker finishes its running tasks, accepts no new ones and stops voting.",
      response: ({ worker }) => worker,
      errors: ["not_found", "last_worker"],
      handle: async ({ rpc, params }) => {
        const { worker } = await rpc({ id: params.id });
        return WORKER.value(requirePresent(worker));
      },
    },
    getCluster: {
      summary: "Read a node's Raft state",
      response: ({ cluster }) => cluster,
      handle: async ({ mesh }) => CLUSTER.value(await mesh.cluster()),
    },
    readRaftLog: {
      summary: "Read a node's Raft log",
      description:
        "The node's own entries, committed or not, without payloads. Needs neither a leader nor Redis.",
      query: raftLogQuery,
      response: ({ schemaOf }) => schemaOf(RAFT_LOG),
      errors: ["not_found", "gone"],
      handle: async ({ mesh, request, params }) => {
        const { from = 0, limit = 0 } = validated(raftLogQuery, request.query);
        return RAFT_LOG.value(await mesh.raftLog({ nodeId: params.id, from, limit }));
      },
    },
    transferLeadership: {
      summary: "Transfer leadership",
      body: {
        schema: transferBody,
        optional: true,
        examples: { "To the most up-to-date follower": {}, "To a node": { to: "n3" } },
      },
      response: ({ nodeIdSchema, count }) =>
        z.object({ leader: z.object({ id: nodeIdSchema, term: count }) }),
      handle: async ({ mesh, request }) => {
        const { to } = validated(transferBody, request.body ?? {});
        const { leaderId, term } = await mesh.transfer(to ?? "", operationOf(request));
        return { leader: { id: leaderId, term } };
      },
    },
    verify: {
      summary: "Verify Redis against the log",
      description: "Reads every task without pausing the mesh.",
      response: ({ verification }) => verification,
      handle: async ({ rpc, reply, context: { stopping } }) =>
        VERIFICATION.value(
          await withClientSignal(reply, stopping, (signal) => rpc({}, { signal })),
        ),
    },
    compact: {
      summary: "Erase deleted tasks from disk",
      description:
        "Replaces every member's log with a snapshot, clears the event history and rewrites Redis's " +
        "append-only file. `done` is false if a member could not do so.",
      response: ({ schemaOf }) => schemaOf(COMPACTION),
      handle: async ({ rpc, reply, context: { stopping } }) =>
        COMPACTION.value(await withClientSignal(reply, stopping, (signal) => rpc({}, { signal }))),
    },
    getAttention: {
      summary: "List what needs attention",
      description: "The problems that keep work from getting done, and a summary of each queue.",
      response: ({ schemaOf }) => schemaOf(ATTENTION),
      handle: async ({ rpc }) => {
        const response = await rpc({});
        const problems = PROBLEM_KINDS.flatMap((kind) =>
          response.problems.filter((one) => one.kind === kind).slice(0, MAX_PROBLEMS_PER_KIND),
        );
        const omitted = response.problems.length - problems.length;
        return ATTENTION.value({ ...response, problems, omitted });
      },
    },
    getHealth: {
      summary: "Read the health of the mesh",
      local: true,
      statuses: {
        200: "Healthy, or degraded but still processing tasks.",
        503: "Tasks cannot be submitted.",
      },
      response: ({ health }) => health,
      preHandler: [],
      handle: async ({ mesh, reply, context }) => {
        const { report } = await readCondition(mesh, context);
        if (report.status === "unhealthy") reply.code(503).header("retry-after", "1");
        return report;
      },
    },
    getLiveness: {
      summary: "Liveness probe",
      local: true,
      response: () => z.object({ status: z.literal("live") }),
      preHandler: [],
      handle: () => ({ status: "live" }),
    },
    getReadiness: {
      summary: "Readiness probe: a leader is known",
      local: true,
      response: () =>
        z.object({
          status: z.literal("ready"),
          redisWaitMs: z
            .int()
            .optional()
            .describe("During a Redis outage: how much longer calls wait for Redis."),
        }),
      errors: ["not_ready"],
      preHandler: [],
      handle: async ({ context: { mesh } }) => {
        const cluster = await readWithoutCounts(mesh);
        if (cluster !== undefined && cluster.leaderId !== "")
          return { status: "ready", redisWaitMs: cluster.redisWaitMs };
        const detail = cluster === undefined ? "no node is responding" : "the mesh has no leader";
        throw unavailableProblem("not_ready", detail);
      },
    },
    getMachineReadiness: {
      summary: "Readiness probe: this machine is fully back",
      local: true,
      response: () => z.object({ status: z.literal("ready") }),
      errors: ["not_ready"],
      preHandler: [],
      handle: async ({ context: { machine } }) => {
        if (await machine?.check()) return { status: "ready" };
        // The reasons are not public.
        const detail =
          machine === undefined
            ? "this gateway runs no node: set nodes.id, or probe /health/ready"
            : "this machine is not fully back: GET /health lists the reasons";
        throw unavailableProblem("not_ready", detail);
      },
    },
  },
} satisfies Section;
