// /chaos: fault injection. It impairs links and freezes or kills node processes, if the configuration allows
// it.
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import { MeshRejection, unavailable } from "../../rpc/calls/mesh-rejection.js";
import {
  type LinkPair,
  type LinkControl,
  type LinkChangeResult,
  UnknownPeer,
} from "../../rpc/links/link-control.js";
import { apiFieldOf } from "../../rpc/links/link-rule-codec.js";
import {
  isNoOp,
  type LinkRule,
  MAX_BYTES_PER_SECOND,
  MAX_DELAY_MS,
  MAX_JITTER_MS,
  MAX_RULE_MS,
  PEER_NAME,
  InvalidLinkRule,
} from "../../rpc/links/link-rule.js";
import { CHAOS_DISABLED } from "../../rpc/links/link-table.js";
import { HttpProblem, invalidField } from "../http/problem.js";
import { validated } from "../http/validated.js";
import {
  NOT_SUPERVISED,
  ProcessRejection,
  type ProcessRejectionReason,
} from "../process-control.js";
import type { RouteContext } from "./context.js";
import type { Section } from "./endpoint.js";
import { intBetween } from "../schemas/query-schema.js";

// The request schemas of /chaos/links.

const peer = z.string().regex(PEER_NAME, 'must be the id of a node, "gateway" or "redis"');
const fraction = z.number().min(0).max(1).default(0);
const intUpTo = (max: number) => intBetween(0, max).default(0);

/** The body of PUT /chaos/links. */
const linkBody = z.strictObject({
  from: peer,
  to: peer,
  both: z.boolean().default(false).describe("Apply the rule in both directions."),
  cut: z.boolean().default(false).describe("Silently drop all traffic."),
  delayMs: intUpTo(MAX_DELAY_MS).describe("Delay added to all traffic."),
  jitterMs: intUpTo(MAX_JITTER_MS).describe("Maximum additional random delay."),
  loss: fraction.describe("Fraction of Raft messages to drop; other traffic is delayed instead."),
  duplicate: fraction.describe("Fraction of Raft messages to deliver twice."),
  bandwidthBytesPerSecond: intUpTo(MAX_BYTES_PER_SECOND).describe("0 means unlimited."),
  forMs: intUpTo(MAX_RULE_MS).describe("Time until the link heals automatically; 0 means never."),
});

/** The body of POST /chaos/nodes/{id}. */
const processBody = z
  .strictObject({
    action: z.enum(["freeze", "resume", "kill", "restart"]),
    forMs: intUpTo(MAX_RULE_MS).describe(
      "Time until a `freeze` or `kill` is undone; 0 means never.",
    ),
  })
  .refine(({ action, forMs }) => forMs === 0 || action === "freeze" || action === "kill", {
    path: ["forMs"],
    error: "applies only to freeze and kill",
  });

const flag = z.enum(["true", "false"]).transform((text) => text === "true");

/** The query of DELETE /chaos/links for a single link. */
const pairQuery = z.strictObject({ from: peer, to: peer, both: flag.default(false) });

/** @throws HttpProblem 422 naming every invalid field */
function linkRuleFrom(body: unknown): { readonly rule: LinkRule; readonly both: boolean } {
  const { both, loss, duplicate, bandwidthBytesPerSecond, ...unchangedFields } = validated(
    linkBody,
    body,
  );
  const rule = {
    ...unchangedFields,
    lossRate: loss,
    duplicateRate: duplicate,
    bytesPerSecond: bandwidthBytesPerSecond,
  };
  if (isNoOp(rule)) {
    const hint =
      "specify a fault: cut, delayMs, jitterMs, loss, duplicate or bandwidthBytesPerSecond; " +
      "DELETE /chaos/links heals the link";
    throw invalidField("cut", hint);
  }
  return { rule, both };
}

/**
 * The links that a query selects. Undefined means all.
 * @throws HttpProblem 422 naming every invalid field
 */
function linkPairFrom(query: unknown): LinkPair | undefined {
  const isEmpty = typeof query === "object" && query !== null && Object.keys(query).length === 0;
  return isEmpty ? undefined : validated(pairQuery, query);
}

/** How long to wait for released nodes to respond. */
const RELEASED_NODE_TIMEOUT_MS = 5_000;
const HEAL_RETRY_MS = 250;

export const chaosSection = {
  title: "Chaos",
  description:
    "Fault injection: impair links, and freeze or kill nodes. Requires `chaos.enabled`. A " +
    "peer is a node id, `gateway` (this gateway) or `redis`.",
  endpoints: {
    listLinks: {
      summary: "List impaired links",
      response: ({ links }) => links,
      errors: ["chaos_disabled"],
      handle: ({ context }) => requireChaos(context).list(),
    },
    setLink: {
      summary: "Cut or slow a link",
      description: "Replaces the link's current rule.",
      body: {
        schema: linkBody,
        examples: {
          "Cut, both ways, for 10 s": {
            from: "n1",
            to: "n2",
            both: true,
            cut: true,
            forMs: 10_000,
          },
          "Slow and lossy": { from: "n1", to: "n2", delayMs: 200, jitterMs: 50, loss: 0.1 },
        },
      },
      response: ({ linkChange }) => linkChange,
      errors: ["chaos_disabled"],
      handle: async ({ request, context }) => {
        const links = requireChaos(context);
        const { rule, both } = linkRuleFrom(request.body);
        const setRule = (): Promise<LinkChangeResult> => links.set(rule, both);
        try {
          return requireApplied(
            await setRule().catch(async (error: unknown) => {
              if (!(error instanceof UnknownPeer)) throw error;
              // A gateway that has just started must first learn the members from the leader.
              await context.mesh.cluster("short", { withoutCounts: true });
              return setRule();
            }),
          );
        } catch (error) {
          throw error instanceof InvalidLinkRule
            ? invalidField(apiFieldOf(error), error.reason)
            : error;
        }
      },
    },
    healLinks: {
      summary: "Heal one link, or all",
      query: pairQuery.partial(),
      response: ({ linkChange }) => linkChange,
      errors: ["chaos_disabled"],
      handle: async ({ request, context }) =>
        requireApplied(await requireChaos(context).heal(linkPairFrom(request.query))),
    },
    controlNode: {
      summary: "Freeze, kill or restart a node",
      description: "Available when `taskmesh up` runs the gateway and the nodes.",
      headers: { "Idempotency-Key": "Repeating the call with the same key has no further effect." },
      body: {
        schema: processBody,
        examples: {
          "Freeze for 5 s": { action: "freeze", forMs: 5_000 },
          "Resume it": { action: "resume" },
        },
      },
      response: ({ nodeIdSchema }) =>
        z.object({ id: nodeIdSchema, action: processBody.shape.action }),
      errors: [
        "chaos_disabled",
        "not_supervised",
        "not_running",
        "not_found",
        "not_ready",
        "key_reused",
      ],
      handle: async ({ request, params: { id }, context }) => {
        requireChaos(context);
        const { processes, localCalls } = context;
        if (processes === undefined) throw new HttpProblem(409, "not_supervised", NOT_SUPERVISED);
        const { action, forMs } = validated(processBody, request.body);
        return localCalls.runOnce(request, async () => {
          await mapRejectionToProblem(processes.perform(id, action, forMs), id);
          return { id, action };
        });
      },
    },
    healAll: {
      summary: "Heal every link and every node",
      response: ({ nodeIdSchema, linkChange }) =>
        linkChange.extend({
          released: z.array(nodeIdSchema).describe("Nodes that were frozen or killed."),
        }),
      errors: ["chaos_disabled", "not_ready"],
      handle: async ({ context }) => {
        const links = requireChaos(context);
        const { processes } = context;
        const releasing = processes && mapRejectionToProblem(processes.releaseAll(), "any node");
        // Release first, because a frozen node cannot receive the heal request. Links are healed even if this
        // fails.
        const released = (await releasing?.catch(() => undefined)) ?? [];
        const healed = requireApplied(await healAfterRelease(released, links));
        await releasing;
        return { ...healed, released };
      },
    },
  },
} satisfies Section;

function requireChaos({ chaos }: RouteContext): LinkControl {
  if (chaos === undefined) throw new HttpProblem(403, "chaos_disabled", CHAOS_DISABLED);
  return chaos;
}

/** Heals every link. It waits for nodes that were just released, because they still have their rules. */
async function healAfterRelease(
  released: readonly string[],
  links: LinkControl,
): Promise<LinkChangeResult> {
  const deadlineMs = performance.now() + RELEASED_NODE_TIMEOUT_MS;
  for (;;) {
    const result = await links.heal();
    const isWaitingForNode = result.unreachable.some(({ id }) => released.includes(id));
    if (!isWaitingForNode || performance.now() >= deadlineMs) return result;
    await sleep(HEAL_RETRY_MS);
  }
}

/** Returns the peers that applied the change, and throws if none did. */
function requireApplied({
  at,
  unreachable,
  refused: rejection,
}: LinkChangeResult): Record<string, unknown> {
  if (at.length > 0) return { at, unreachable };
  if (rejection !== undefined) throw new MeshRejection(rejection);
  const reasons = unreachable.map(({ id, reason }) => `${id}: ${reason}`).join("; ");
  throw unavailable("no_node", `neither end of the link could be reached (${reasons})`);
}

async function mapRejectionToProblem<T>(operation: Promise<T>, id: string): Promise<T> {
  try {
    return await operation;
  } catch (error) {
    throw error instanceof ProcessRejection ? REJECTIONS[error.reason](id) : error;
  }
}

const REJECTIONS: Readonly<Record<ProcessRejectionReason, (id: string) => Error>> = {
  unknown: (id) => new HttpProblem(404, "not_found", `no node ${id} was started by this \`up\``),
  starting: (id) => unavailable("not_ready", `${id} has not become ready since it was started`),
  "not-running": (id) => {
    const detail = `${id} has no running process to freeze: restart it first`;
    return new HttpProblem(409, "not_running", detail);
  },
  "no-answer": () =>
    unavailable("not_ready", "the process that started this gateway is not responding"),
};
