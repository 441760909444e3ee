// Reads and writes the identity file, which records the directory's server and the cluster's bootstrap
// configuration. The file is one line of JSON and one line with its checksum.
import path from "node:path";
import { crc32c } from "node:zlib";
import {
  decodeMembership,
  encodeMembership,
  InvariantViolation,
  type Membership,
} from "../core/index.js";
import { errorCode, LogCorrupt } from "./errors.js";
import { type FileSystem, nodeFileSystem, readEntireFile, writeEntireFile } from "./file-system.js";

export interface StorageIdentity {
  readonly serverId: string;
  readonly meshId: string;
  /** The mesh's display name, if one was given when the directory was created. */
  readonly meshName?: string | undefined;
  /** The incarnation of the member that owns this log. See `Member`. */
  readonly incarnation?: number | undefined;
  readonly createdAtMs: number;
  /** Meshes that this one replaced in disaster recovery, oldest first. See force-new-cluster.ts. */
  readonly supersedes: readonly string[];
  /** The first term of a recovered mesh. A lower current term means that the recovery was interrupted. */
  readonly beginsAtTerm?: number | undefined;
}

export interface StoredIdentity {
  readonly identity: StorageIdentity;
  readonly membership: Membership;
}

const FILE = "identity";
const FORMAT_VERSION = 1;
/** Recovery is rare, so only this many replaced meshes are remembered. */
const MAX_SUPERSEDED = 16;

/**
 * Reads a directory's identity, even while its server runs. Undefined if it has none.
 * @throws LogCorrupt
 */
export async function peekIdentity(dir: string): Promise<StorageIdentity | undefined> {
  return (await readIdentity(nodeFileSystem, dir))?.identity;
}

/** Undefined if the directory has no identity. Throws `LogCorrupt` if it is damaged. */
export async function readIdentity(
  files: FileSystem,
  dir: string,
): Promise<StoredIdentity | undefined> {
  const file = path.join(dir, FILE);
  let text: string;
  try {
    text = (await readEntireFile(files, file)).toString("utf8");
  } catch (error) {
    if (errorCode(error) === "ENOENT") return undefined;
    throw error;
  }
  const [json = "", checksum = ""] = text.split("\n");
  if (checksumOf(json) !== checksum) {
    throw new LogCorrupt(file, 0, "the identity does not match its checksum");
  }
  const fields = JSON.parse(json) as Record<string, unknown>;
  const { version, serverId, meshId, createdAtMs, membership, supersedes = [] } = fields;
  const { meshName, incarnation, beginsAtTerm } = fields;
  if (version !== FORMAT_VERSION) {
    const reason = `format version ${String(version)}, this program reads ${FORMAT_VERSION}`;
    throw new LogCorrupt(file, 0, reason);
  }
  if (
    typeof serverId !== "string" ||
    typeof meshId !== "string" ||
    typeof createdAtMs !== "number" ||
    typeof membership !== "string" ||
    (meshName !== undefined && typeof meshName !== "string") ||
    (incarnation !== undefined && typeof incarnation !== "number") ||
    (beginsAtTerm !== undefined && typeof beginsAtTerm !== "number") ||
    !Array.isArray(supersedes)
  ) {
    throw new LogCorrupt(file, 0, "the identity lacks a field");
  }
  try {
    const meshFields = { meshId, meshName, supersedes: supersedes.map(String), beginsAtTerm };
    return {
      identity: { serverId, incarnation, createdAtMs, ...meshFields },
      membership: decodeMembership(Buffer.from(membership)),
    };
  } catch (error) {
    if (error instanceof InvariantViolation) throw new LogCorrupt(file, 0, error.message);
    throw error;
  }
}

/** Writes the identity atomically and durably. */
export async function writeIdentity(
  files: FileSystem,
  dir: string,
  { identity, membership }: StoredIdentity,
): Promise<void> {
  const json = JSON.stringify({
    version: FORMAT_VERSION,
    ...identity,
    supersedes: identity.supersedes.slice(-MAX_SUPERSEDED),
    membership: Buffer.from(encodeMembership(membership)).toString("utf8"),
  });
  const file = path.join(dir, FILE);
  const tempFile = `${file}.part`;
  await writeEntireFile(files, tempFile, Buffer.from(`${json}\n${checksumOf(json)}\n`));
  await files.rename(tempFile, file);
  await files.syncDirectory(dir);
}

function checksumOf(json: string): string {
  return crc32c(Buffer.from(json)).toString(16).padStart(8, "0");
}
