// The records and notifications that the registry stores as JSON.
import { z } from "zod";
import { parseHostPort } from "../../contract/input/host-port.js";

const MAX_LIST_LENGTH = 1_024;
export const MAX_BACKUP_ERROR_LENGTH = 512;
const shortText = z.string().min(1).max(256);

const nodeSchema = z.object({
  id: shortText,
  /** host:port of the node's gRPC server. */
  address: z.string().refine((text) => parseHostPort(text) !== undefined, "must be host:port"),
  /** Maximum number of concurrent tasks. */
  concurrency: z.int().min(0).max(1_000_000),
  labels: z.array(shortText).max(MAX_LIST_LENGTH).readonly(),
  /** Task types that it handles. */
  types: z.array(shortText).max(MAX_LIST_LENGTH).readonly(),
  version: z.string().max(256),
  /** The mesh that its Raft state belongs to. Undefined if it has no state yet. */
  meshId: shortText.optional(),
  /** Distinguishes this node's log from earlier logs with the same node ID. Undefined means 0. */
  incarnation: z.int().min(0).optional(),
  /** host:port of the metrics endpoint. Undefined if the node serves no metrics. */
  metrics: shortText.optional(),
  host: z.string().max(256),
  pid: z.int().min(0),
  startedAtMs: z.int().min(0),
  draining: z.boolean(),
  /** Whether it has encryption keys. */
  hasKeys: z.boolean().optional(),
  /** When its latest scheduled backup was taken. */
  backupAtMs: z.int().optional(),
  /** When the next one becomes overdue. Undefined if it has no schedule. */
  backupDeadlineMs: z.int().optional(),
  /** Why the latest attempt failed, if it did. */
  backupError: z.string().max(MAX_BACKUP_ERROR_LENGTH).optional(),
});

/** The record that a node publishes for discovery. */
export type NodeRecord = Readonly<z.infer<typeof nodeSchema>>;

/** Encodes a record as JSON. The encoding is deterministic, so changes can be detected by comparing bytes. */
export function encodeNodeRecord(record: NodeRecord): string {
  return JSON.stringify(record, Object.keys(nodeSchema.shape));
}

/**
 * Decodes a record, or returns undefined if it is invalid. Ignores unknown fields for compatibility between
 * versions.
 */
export function decodeNodeRecord(text: string): NodeRecord | undefined {
  return parseRecord(nodeSchema, text);
}

// The formation record holds a mesh's identity and initial members.

const memberSchema = z.object({ id: shortText, address: z.string().min(1).max(261) });

const formationSchema = z.object({
  meshId: shortText,
  /** The initial membership. In a rewritten record, the members from which a node can request admission. */
  members: z.array(memberSchema).max(MAX_LIST_LENGTH).readonly(),
  /**
   * Number of initial voters, taken from the bootstrapping node's configuration so that all initial members
   * derive the same membership. Undefined in a rewritten record.
   */
  voters: z.int().min(1).max(MAX_LIST_LENGTH).optional(),
  /**
   * Whether a live node rewrote the record after the registry was wiped. The mesh already exists, so a node
   * without Raft state can only join it.
   */
  rewritten: z.boolean().default(false),
  /** Meshes that this one replaced in disaster recovery. */
  supersedes: z.array(z.string().max(256)).max(MAX_LIST_LENGTH).readonly().optional(),
});

export type FormationMember = Readonly<z.infer<typeof memberSchema>>;
export type Formation = Readonly<z.infer<typeof formationSchema>>;

export function encodeFormation(formation: Formation): string {
  return JSON.stringify(formation);
}

/** Decodes a formation record, or returns undefined if it is invalid. */
export function decodeFormation(text: string): Formation | undefined {
  return parseRecord(formationSchema, text);
}

/** Parses an untrusted JSON record. Returns undefined if it is invalid. */
function parseRecord<T>(schema: z.ZodType<T>, text: string): T | undefined {
  try {
    return schema.safeParse(JSON.parse(text)).data;
  } catch {
    return undefined;
  }
}
