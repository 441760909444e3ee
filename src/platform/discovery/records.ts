// The records and notifications that the registry stores as JSON.
import { z } from "zod";
import { parseHostPort } from "../../contract/input/host-port.js";

// What a node says of itself in the registry, and its JSON form.

const MAX_LIST = 1_024;
const shortText = z.string().min(1).max(256);

const nodeSchema = z.object({
  id: shortText,
  address: z.string().refine((text) => parseHostPort(text) !== undefined, "must be host:port"),
  concurrency: z.int().min(0).max(1_000_000),
  labels: z.array(shortText).max(MAX_LIST).readonly(),
  types: z.array(shortText).max(MAX_LIST).readonly(),
  version: z.string().max(256),
  meshId: shortText.optional(),
  incarnation: z.int().min(0).optional(),
  metrics: shortText.optional(),
  host: z.string().max(256),
  pid: z.int().min(0),
  startedAtMs: z.int().min(0),
  draining: z.boolean(),
});

/** A node as the others find it. */
export interface NodeRecord {
  readonly id: string;
  /** host:port at which its gRPC server is reached. */
  readonly address: string;
  /** Tasks that it runs at a time. */
  readonly concurrency: number;
  readonly labels: readonly string[];
  /** Task types that it handles. */
  readonly types: readonly string[];
  readonly version: string;
  /** Mesh of its Raft state; undefined while it has none. */
  readonly meshId: string | undefined;
  /** Tells its log from those that stood for its name before; undefined stands for 0. */
  readonly incarnation?: number | undefined;
  /** host:port at which its metrics are read; undefined where they are not. */
  readonly metrics?: string | undefined;
  readonly host: string;
  readonly pid: number;
  readonly startedAtMs: number;
  readonly draining: boolean;
}

/** JSON text of a record. The same record always gives the same text: a change is seen by bytes. */
export function encodeNodeRecord(record: NodeRecord): string {
  return JSON.stringify({
    id: record.id,
    address: record.address,
    concurrency: record.concurrency,
    labels: record.labels,
    types: record.types,
    version: record.version,
    meshId: record.meshId,
    incarnation: record.incarnation,
    metrics: record.metrics,
    host: record.host,
    pid: record.pid,
    startedAtMs: record.startedAtMs,
    draining: record.draining,
  });
}

/**
 * Reads a record; undefined where the text is none. Fields that it does not know are left aside, so
 * that nodes of two versions can meet.
 */
export function decodeNodeRecord(text: string): NodeRecord | undefined {
  const parsed = parseRecord(nodeSchema, text);
  return parsed && { ...parsed, meshId: parsed.meshId };
}

// The record of a mesh's formation: its identity and who was in it first.

const formationSchema = z.object({
  meshId: z.string().min(1).max(256),
  members: z
    .array(z.object({ id: z.string().min(1).max(256), address: z.string().min(1).max(261) }))
    .max(1_024),
  voters: z.int().min(1).max(1_024).optional(),
  rewritten: z.boolean().optional(),
  supersedes: z.array(z.string().max(256)).max(1_024).optional(),
});

export interface FormationMember {
  readonly id: string;
  readonly address: string;
}

export interface Formation {
  readonly meshId: string;
  /** The initial membership; where the record was rewritten, members to ask for admission. */
  readonly members: readonly FormationMember[];
  /**
   * How many of the initial members vote, as the node that formed the mesh is configured: every
   * founder must come to the same membership. Undefined in a record that makes no founders.
   */
  readonly voters?: number | undefined;
  /**
   * True where a living node wrote the record again after the registry had been wiped. Such a
   * record makes no founders: its mesh exists, whoever has no Raft state can only join it.
   */
  readonly rewritten: boolean;
  /** Meshes that this one has taken the place of after a disaster. */
  readonly supersedes?: readonly string[] | undefined;
}

/** JSON text of the record. */
export function encodeFormation(formation: Formation): string {
  return JSON.stringify(formation);
}

/** Reads a record; undefined where the text is none. */
export function decodeFormation(text: string): Formation | undefined {
  const parsed = parseRecord(formationSchema, text);
  if (parsed === undefined) return undefined;
  return { ...parsed, rewritten: parsed.rewritten ?? false };
}

// What the scripts say on the registry's channel: that a record changed, that a node left in good
// order, that a mesh was formed.

export type Notification =
  | { readonly kind: "changed"; readonly id: string }
  | { readonly kind: "left"; readonly id: string }
  | { readonly kind: "formed"; readonly meshId: string };

/** Reads a message; undefined where it is none of ours. */
export function decodeNotification(message: string): Notification | undefined {
  const space = message.indexOf(" ");
  const rest = message.slice(space + 1);
  switch (message.slice(0, space)) {
    case "changed":
      return { kind: "changed", id: rest };
    case "left":
      return { kind: "left", id: rest };
    case "formed":
      return { kind: "formed", meshId: rest };
    default:
      return undefined;
  }
}

// Reads the JSON text of a record of the registry, which anybody may have written.

/** Undefined where the text is no such record. */
function parseRecord<T>(schema: z.ZodType<T>, text: string): T | undefined {
  try {
    return schema.safeParse(JSON.parse(text)).data;
  } catch {
    return undefined;
  }
}
