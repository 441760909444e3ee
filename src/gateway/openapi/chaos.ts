// The calls that break links and nodes on purpose.
import { z } from "zod";
import { linkBody, pairQuery, processBody } from "../chaos-schema.js";
import { aNode, count } from "../../contract/resources/schemas.js";
import type { DescribedCalls } from "./described-call.js";
import { byNodeId } from "./path-parts.js";

const unreachable = z.array(z.object({ id: aNode, reason: z.string() })).meta({ examples: [[]] });
const reach = z.object({
  at: z.array(aNode).describe("Peers that applied the change."),
  unreachable: unreachable.describe("Peers that could not be reached."),
});

export const chaosCalls: DescribedCalls = {
  title: "Chaos",
  description:
    "Fault injection: impair links, and freeze or kill nodes. Requires `chaos.enabled`. A " +
    "peer is a node id, `gateway` (this gateway) or `redis`.",
  calls: {
    "GET /chaos/links": {
      id: "listLinks",
      summary: "List impaired links",
      answer: z.object({
        links: z.array(
          z.object({
            from: aNode,
            to: aNode.meta({ examples: ["n2"] }),
            cut: z.boolean(),
            delayMs: count,
            jitterMs: count,
            loss: z.number(),
            duplicate: z.number(),
            bandwidthBytesPerSecond: count,
            forMs: count,
            healsInMs: count.describe("0 if the link does not heal automatically."),
            at: z.array(aNode).describe("Peers that have the rule."),
          }),
        ),
        unreachable,
      }),
      errors: ["chaos_disabled"],
    },
    "PUT /chaos/links": {
      id: "setLink",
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
      answer: reach,
      errors: ["chaos_disabled"],
    },
    "DELETE /chaos/links": {
      id: "healLinks",
      summary: "Heal one link, or all",
      query: pairQuery.partial(),
      answer: reach,
      errors: ["chaos_disabled"],
    },
    "POST /chaos/nodes/{id}": {
      id: "controlNode",
      summary: "Freeze, kill or restart a node",
      description: "Available when `taskmesh up` runs the gateway and the nodes.",
      path: byNodeId,
      headers: { "Idempotency-Key": "Repeating the call with the same key has no further effect." },
      body: {
        schema: processBody,
        examples: {
          "Freeze for 5 s": { action: "freeze", forMs: 5_000 },
          "Resume it": { action: "resume" },
        },
      },
      answer: z.object({ id: aNode, action: processBody.shape.action }),
      errors: [
        "chaos_disabled",
        "not_supervised",
        "not_running",
        "not_found",
        "not_ready",
        "key_reused",
      ],
    },
    "DELETE /chaos": {
      id: "healAll",
      summary: "Heal every link and every node",
      answer: reach.extend({
        released: z.array(aNode).describe("Nodes that were frozen or killed."),
      }),
      errors: ["chaos_disabled", "not_ready"],
    },
  },
};
