// The backup file format: a compressed tar archive of a data directory's files. It starts with a manifest that
// identifies the node and the extent of its log.
import { readdir, rename, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import * as tar from "tar";
import { z } from "zod";
import { fsyncPath } from "./disks.js";
import { RecoveryRefused, rejectionFrom } from "./errors.js";

/** Increment when an older release could not restore the new format. */
export const BACKUP_FORMAT = 1;
const MANIFEST_FILE = "manifest.json";
const IDENTITY_FILE = "identity";
/** Renamed so that no node can start from a manually unpacked backup. */
const PACKED_IDENTITY_FILE = "identity.backup";
/** gzip compresses by up to 1,032 to 1, so tar's default limit of 1,000 would reject a backup of repetitive data. */
const READ_OPTIONS = { strict: true, maxDecompressionRatio: 1_100 };

const manifestSchema = z.object({
  format: z.int(),
  mesh: z.string(),
  meshId: z.string(),
  nodeId: z.string(),
  lastIndex: z.int(),
  commit: z.int(),
  snapshotIndex: z.int(),
  takenAt: z.string(),
  /** Absent if the log has no changes, and in the oldest backups. */
  lastEntryAt: z.string().optional(),
  version: z.string(),
});

/** Describes the contents of a backup. */
export type BackupManifest = Readonly<z.infer<typeof manifestSchema>>;

/** Packs a directory. The file is created atomically, and only its owner can read it. */
export async function packBackup(
  folder: string,
  file: string,
  manifest: BackupManifest,
): Promise<void> {
  await rename(path.join(folder, IDENTITY_FILE), path.join(folder, PACKED_IDENTITY_FILE));
  await writeFile(path.join(folder, MANIFEST_FILE), `${JSON.stringify(manifest, undefined, 2)}\n`);
  const names = (await readdir(folder)).filter((name) => name !== MANIFEST_FILE).sort();
  const tempFile = `${file}.part`;
  try {
    await tar.create({ gzip: true, cwd: folder, file: tempFile, portable: true, mode: 0o600 }, [
      MANIFEST_FILE,
      ...names,
    ]);
    await fsyncPath(tempFile);
    await rename(tempFile, file);
  } catch (error) {
    await rm(tempFile, { force: true });
    throw error;
  }
}

/** @throws RecoveryRefused if the file is not a backup, or has a later format */
export async function readManifest(file: string): Promise<BackupManifest> {
  let text = "";
  try {
    await tar.list({
      file,
      ...READ_OPTIONS,
      onEntry: async (entry) => {
        if (entry.path === MANIFEST_FILE) text = await entry.text();
      },
    });
    return parseManifest(file, text);
  } catch (cause) {
    if (cause instanceof RecoveryRefused) throw cause;
    const reason = cause instanceof Error ? cause.message : String(cause);
    throw new RecoveryRefused(`${file} cannot be read as a backup: ${reason}`, { cause });
  }
}

/** Unpacks a backup into an empty folder. @throws RecoveryRefused */
export async function unpackBackup(file: string, folder: string): Promise<void> {
  try {
    await tar.extract({
      file,
      cwd: folder,
      ...READ_OPTIONS,
      // Extract only regular files at the top level. A backup contains nothing else.
      filter: (name, entry) =>
        name !== MANIFEST_FILE &&
        path.basename(name) === name &&
        "type" in entry &&
        entry.type === "File",
    });
    await rename(path.join(folder, PACKED_IDENTITY_FILE), path.join(folder, IDENTITY_FILE));
  } catch (error) {
    throw rejectionFrom(error, `${file} could not be unpacked`);
  }
}

function parseManifest(file: string, text: string): BackupManifest {
  let json: unknown;
  try {
    json = JSON.parse(text);
  } catch {
    throw new RecoveryRefused(`${file} is not a node backup: it has no ${MANIFEST_FILE}`);
  }
  const parsed = manifestSchema.safeParse(json);
  if (!parsed.success) throw new RecoveryRefused(`${file}: its ${MANIFEST_FILE} cannot be read`);
  const { format, version } = parsed.data;
  if (format !== BACKUP_FORMAT) {
    throw new RecoveryRefused(
      `${file} has format ${format}, written by version ${version}: this version reads ${BACKUP_FORMAT}`,
    );
  }
  return parsed.data;
}
