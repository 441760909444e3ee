// The records and notifications that the registry stores as JSON.
import { z } from "zod";
import { parseHostPort } from "../../contract/input/host-port.js";

const MAX_LIST_LENGTH = 1_024;
const shortText = z.string().min(1).max(256);

const nodeSchema = z.object({
  id: shortText,
  address: z.string().refine((text) => parseHostPort(text) !== undefined, "must be host:port"),
  concurrency: z.int().min(0).max(1_000_000),
  labels: z.array(shortText).max(MAX_LIST_LENGTH).readonly(),
  types: z.array(shortText).max(MAX_LIST_LENGTH).readonly(),
  version: z.string().max(256),
  meshId: shortText.optional(),
  incarnation: z.int().min(0).optional(),
  metrics: shortText.optional(),
  host: z.string().max(256),
  pid: z.int().min(0),
  startedAtMs: z.int().min(0),
  draining: z.boolean(),
});

/** The record that a node publishes for discovery. */
export interface NodeRecord {
  readonly id: string;
  /** host:port of the node's gRPC server. */
  readonly address: string;
  /** Maximum number of concurrent tasks. */
  readonly concurrency: number;
  readonly labels: readonly string[];
  /** Task types that it handles. */
  readonly types: readonly string[];
  readonly version: string;
  /** The mesh that its Raft state belongs to. Undefined if it has no state yet. */
  readonly meshId: string | undefined;
  /** Distinguishes this node's log from earlier logs with the same node ID. Undefined means 0. */
  readonly incarnation?: number | undefined;
  /** host:port of the metrics endpoint. Undefined if the node serves no metrics. */
  readonly metrics?: string | undefined;
  readonly host: string;
  readonly pid: number;
  readonly startedAtMs: number;
  readonly draining: boolean;
}

/** Encodes a record as JSON. The encoding is deterministic, so changes can be detected by comparing bytes. */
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
 * Decodes a record, or returns undefined if it is invalid. Ignores unknown fields for compatibility between
 * versions.
 */
export function decodeNodeRecord(text: string): NodeRecord | undefined {
  const parsed = parseRecord(nodeSchema, text);
  return parsed && { ...parsed, meshId: parsed.meshId };
}

// The formation record holds a mesh's identity and initial members.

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
  /** The initial membership. In a rewritten record, the members from which a node can request admission. */
  readonly members: readonly FormationMember[];
  /**
   * Number of initial voters, taken from the bootstrapping node's configuration so that all initial members
   * derive the same membership. Undefined in a rewritten record.
   */
  readonly voters?: number | undefined;
  /**
   * Whether a live node rewrote the record after the registry was wiped. The mesh already exists, so a node
   * without Raft state can only join it.
   */
  readonly rewritten: boolean;
  /** Meshes that this one replaced in disaster recovery. */
  readonly supersedes?: readonly string[] | undefined;
}

export function encodeFormation(formation: Formation): string {
  return JSON.stringify(formation);
}

/** Decodes a formation record, or returns undefined if it is invalid. */
export function decodeFormation(text: string): Formation | undefined {
  const parsed = parseRecord(formationSchema, text);
  if (parsed === undefined) return undefined;
  return { ...parsed, rewritten: parsed.rewritten ?? false };
}

// The scripts publish a notification when a record changes, a node leaves gracefully or a mesh is bootstrapped.

export type Notification =
  | { readonly kind: "changed"; readonly id: string }
  | { readonly kind: "left"; readonly id: string }
  | { readonly kind: "formed"; readonly meshId: string };

/** Decodes a notification, or returns undefined if it is not recognized. */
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

/** Parses an untrusted JSON record. Returns undefined if it is invalid. */
function parseRecord<T>(schema: z.ZodType<T>, text: string): T | undefined {
  try {
    return schema.safeParse(JSON.parse(text)).data;
  } catch {
    return undefined;
  }
}
