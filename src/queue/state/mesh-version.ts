// Tracks the mesh version. A feature is used only once every member supports its version. The version changes
// only by applying the log, and never decreases. Each release can run alongside the previous one, and a node
// that is too old exits with an explicit error.
import type { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { VersionRecord } from "../../gen/mesh/v1/snapshot.js";

/**
 * The latest version that this release supports. Increment it for any change to the log, snapshots, Redis or
 * the wire format that the previous release would misread, and gate the change on `MeshVersion.active`.
 */
export const SUPPORTED_VERSION = 10;
/** The version of a mesh that has activated none. */
const FIRST_VERSION = 1;

/** The log or a snapshot has a later version than this release supports. The node must be upgraded. */
export class VersionTooNew extends Error {
  override readonly name = "VersionTooNew";
  readonly exitLine: string;

  constructor(source: string, version: number | undefined) {
    const found = version === undefined ? "a later version" : `version ${version}`;
    const exitLine =
      `${source} uses ${found}, but this release supports up to version ${SUPPORTED_VERSION}: start the release that wrote it, or ` +
      "a later one, on this data folder";
    super(exitLine);
    this.exitLine = exitLine;
  }
}

/** Returns the version if it is supported. @throws VersionTooNew */
export function requireSupported(version: number, source: string): number {
  if (version > SUPPORTED_VERSION) throw new VersionTooNew(source, version);
  return version;
}

export class MeshVersion {
  #active = FIRST_VERSION;
  #isEncrypted = false;

  get active(): number {
    return this.#active;
  }

  /** Whether any leader has encrypted tasks. Like the version, this never reverts. */
  get isEncrypted(): boolean {
    return this.#isEncrypted;
  }

  /**
   * Applies the commands of an entry.
   * @throws VersionTooNew for an unknown command or version, which the node must not skip
   */
  apply(index: number, { commands, encrypted = false }: CommandBatch): void {
    this.#isEncrypted ||= encrypted;
    for (const { kind } of commands) {
      const isOperationUnknown =
        kind?.$case === "operate" &&
        kind.value.command !== undefined &&
        kind.value.command.kind === undefined;
      if (kind === undefined || isOperationUnknown) {
        throw new VersionTooNew(`entry ${index} of the log`, undefined);
      }
      if (kind.$case !== "activateVersion") continue;
      const version = requireSupported(kind.value.version, `entry ${index} of the log`);
      this.#active = Math.max(this.#active, version);
    }
  }

  toSnapshot(): readonly VersionRecord[] {
    return [{ active: this.#active, encrypted: this.#isEncrypted || undefined }];
  }

  /** Restores the version from a snapshot, which must be of a supported version. */
  restore([record]: readonly VersionRecord[]): void {
    this.#active = Math.max(FIRST_VERSION, record?.active ?? 0);
    this.#isEncrypted ||= record?.encrypted === true;
  }
}
