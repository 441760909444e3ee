// Parses the fields of `GET /overview` (docs/reference/http-api.md) that the terminal view shows.
import { z } from "zod";
import { ExitError } from "../exit.js";
import { textOf } from "../connect/gateway-client.js";
import { cut } from "../terminal/output.js";

const MAX_TEXT = 1_000;
/** More than any real mesh has. */
const MAX_NODES = 1_000;

/** Text for display: escaped, on one line and truncated, so that it cannot control or flood the terminal. */
export const shownText = z
  .string()
  .transform((text) => cut(textOf(text.slice(0, 2 * MAX_TEXT)), MAX_TEXT));

const node = z.object({
  id: shownText,
  role: shownText,
  state: shownText,
  silentForMs: z.number().nullable(),
  term: z.number(),
  /** Null if the node has no lease. */
  leaseLeftMs: z.number().nullable(),
  log: z.object({
    last: z.number(),
    durable: z.number(),
    commit: z.number(),
    applied: z.number(),
  }),
  running: z.number(),
  concurrency: z.number(),
});

const frame = z.object({
  id: shownText,
  atMs: z.number(),
  mesh: shownText,
  health: z.object({
    status: shownText,
    reasons: z.array(z.object({ message: shownText })),
  }),
  term: z.number(),
  leaderId: shownText.nullable(),
  nodes: z.array(node).max(MAX_NODES),
  links: z.array(
    z.object({
      from: shownText,
      to: shownText,
      /** Null if no fault is injected on the link. */
      impaired: z.object({ cut: z.boolean() }).nullable(),
    }),
  ),
  /** Task counts by state. Null until they have been read from Redis. */
  counts: z
    .object({
      scheduled: z.number(),
      pending: z.number(),
      running: z.number(),
      completed: z.number(),
      dead: z.number(),
      cancelled: z.number(),
    })
    .nullable(),
  redis: z.object({ connected: z.boolean(), appliedIndex: z.number().nullable() }),
  rates: z.object({
    submittedPerSecond: z.number(),
    completedPerSecond: z.number(),
    failedPerSecond: z.number(),
    entriesPerSecond: z.number(),
  }),
});

const happening = z.object({ id: shownText, atMs: z.number(), text: shownText });

/** The response for `Accept: application/json`. */
const overview = z.object({ frame, happenings: z.array(happening) });

export type MeshNode = Readonly<z.infer<typeof node>>;
export type MeshFrame = Readonly<z.infer<typeof frame>>;
export type MeshHappening = Readonly<z.infer<typeof happening>>;

/** @throws ExitError if the gateway's version uses an incompatible format */
export function parseOverview(told: unknown): Readonly<z.infer<typeof overview>> {
  return parsed(overview, told);
}

/** @throws ExitError if the gateway's version uses an incompatible format */
export function parseFrame(text: string): MeshFrame {
  return parsed(frame, JSON.parse(text));
}

/** @throws ExitError if the gateway's version uses an incompatible format */
export function parseHappening(text: string): MeshHappening {
  return parsed(happening, JSON.parse(text));
}

function parsed<T>(schema: z.ZodType<T>, told: unknown): T {
  const { data, error } = schema.safeParse(told);
  if (data !== undefined) return data;
  const field = error?.issues[0]?.path.join(".") ?? "";
  throw new ExitError(
    `the gateway runs a different version: its overview has an incompatible ${field}`,
  );
}
