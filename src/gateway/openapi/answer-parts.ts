// What the schemas of answers have in common. They are written down for readers and for the tests, which hold
// every answer of the gateway to them; the gateway itself does not check what it sends.
import { z } from "zod";
import { status } from "../task-query.js";

/** A time in ISO 8601, in UTC. */
export const date = z.iso.datetime();

/** How many there are, or an index of the log. */
export const count = z.int().min(0);

/** The id of a task in an answer. */
export const anId = z.string().meta({ examples: ["01JD3V7Z8Q4W2N6T5R9XKBMCFA"] });

/** The id of a node, or of another peer, in an answer. */
export const aNode = z.string().meta({ examples: ["n1"] });

export const address = z.string().meta({ examples: ["127.0.0.1:50051"] });

export const statusWord = status;

export const role = z.enum(["leader", "follower", "candidate", "learner", "unknown"]);

/** Who leads; null where no leader is known. */
export const leader = z
  .object({ id: aNode, address, term: count })
  .describe("Null if no leader is known.")
  .nullable();

export const redisState = z
  .object({ connected: z.boolean(), error: z.string().nullable() })
  .meta({ examples: [{ connected: true, error: null }] });

/** How many tasks there are in each state. */
export const taskCounts = z.object({
  scheduled: count,
  pending: count,
  running: count,
  completed: count,
  dead: count,
  cancelled: count,
});

/** How far a search went for a page. */
export const searched = count.describe("Number of tasks scanned.");

/** Where a listing goes on. */
export const nextCursor = z
  .string()
  .nullable()
  .meta({ description: "Cursor for the next page; null on the last page.", examples: [null] });
