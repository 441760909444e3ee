// Tracks the mesh version. A feature is used only once every member supports its version. The version changes
// only by applying the log, and never decreases. Each release can run alongside the previous one, and a node
// that is too old exits with an explicit error.
import type { CommandBatch } from "../../gen/mesh/v1/command.js";

/**
 * The latest version that this release supports. Increment it for any change to the log, snapshots, Redis or
 * the wire format that an older release would misread, and gate the change on `MeshVersion.active`.
 */
export const SUPPORTED_VERSION = 5;
/** The version of a mesh that has activated none, and of a node that reports none. */
export const FIRST_VERSION = 1;
/** From this version on, task definitions have a parent and metadata. */
export const METADATA_SINCE = 2;
/** From this version on, tasks can be assigned ahead of a free slot and returned without an attempt. */
export const PREFETCH_SINCE = 3;
/** From this version on, an expire command can also remove expired idempotency keys and old events. */
export const RECLAIM_SINCE = 3;
/** From this version on, an assignment in the log omits the fields that it shares with the previous one. */
export const COMPACT_ASSIGNMENTS_SINCE = 3;
/** From this version on, assignments record the lease of their worker, and leaders grant long leases. */
export const LONG_LEASES_SINCE = 3;
/** From this version on, tasks can record steps, receive events and be suspended. */
export const STEPS_SINCE = 3;
/** From this version on, the log and snapshots record the task types that workers declare. */
export const TYPES_SINCE = 3;
/** From this version on, children are counted, needed results are kept, and retried tasks wait for their dependencies. */
export const TASK_RELATIONS_SINCE = 3;
/** From this version on, a dump has a deadline instead of a TTL. An older node would wait forever for an abandoned one. */
export const DUMP_DEADLINE_SINCE = 4;
/** From this version on, steps and events with the reserved prefix have their own budget. */
export const RESERVED_STEPS_SINCE = 4;
/** From this version on, snapshots contain the provisional suspensions. */
export const SUSPENSION_SNAPSHOTS_SINCE = 4;
/** From this version on, a parent adopts the task that holds the unique key of a child that it submits. */
export const ADOPTION_SINCE = 4;
/** From this version on, a task counts and holds all its descendants, and can wait for them. */
export const DESCENDANTS_SINCE = 4;
/** From this version on, every node includes completed tasks in its snapshots. */
export const FULL_SNAPSHOTS_SINCE = 4;
/** From this version on, every start needs a permit, and any task can be returned without an attempt. */
export const START_PERMITS_SINCE = 4;
/** From this version on, an operator can pause a schedule without replacing it. */
export const SCHEDULE_PAUSE_SINCE = 4;
/** From this version on, schedules count the occurrences that were skipped for their unique key. */
export const SCHEDULE_SKIPS_SINCE = 4;
/** From this version on, errors have a code and causes. An older leader would omit them from Redis. */
export const ERROR_DETAILS_SINCE = 4;
/** From this version on, the table of types also records the queues of fallback workers. */
export const FALLBACK_SINCE = 4;
/** From this version on, the log records that an external worker has announced its shutdown. */
export const SHUTDOWNS_SINCE = 4;
/** From this version on, each entry names its version, and Redis applies that version's rules. See state.lua. */
export const VERSIONED_ENTRIES_SINCE = 5;
/** From this version on, the keys of aborted handlers stay held across leader changes, and include debounce keys. */
export const REPLICATED_HOLDS_SINCE = 5;
/** From this version on, the tables record external workers and the runs of schedules. */
export const RUN_HISTORY_SINCE = 5;
export { TASK_CONTROL_SINCE } from "../../contract/input/mesh-versions.js";
export { KEYS_SINCE } from "../../contract/input/concurrency-keys.js";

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

  get active(): number {
    return this.#active;
  }

  /**
   * Applies the commands of an entry.
   * @throws VersionTooNew for an unknown command or version, which the node must not skip
   */
  apply(index: number, { commands }: CommandBatch): void {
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

  toSnapshot(): readonly number[] {
    return [this.#active];
  }

  /** Restores the version from a snapshot, which must be of a supported version. */
  restore([version = FIRST_VERSION]: readonly number[]): void {
    this.#active = Math.max(FIRST_VERSION, version);
  }
}
