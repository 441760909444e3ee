// Parses the value that records how much of the log Redis has applied. scripts/lib/applied.lua writes it.

/** Replaces the applied index if Redis is partially updated, after an unfinished restore or a failed script. */
export const PARTIALLY_UPDATED = -1;

/** Index and term of the last entry that Redis reflects; both 0 for an empty Redis. */
export interface RedisPosition {
  readonly index: number;
  readonly term: number;
}

export interface AppliedValue extends RedisPosition {
  /** Index of the last entry that changed a task. Undefined after a restore. */
  readonly lastEvent: number | undefined;
  /** The ID of the mesh that owns the data, if recorded. */
  readonly meshId: string | undefined;
  /** The STATE_LAYOUT of the release that wrote the tasks, if recorded. */
  readonly layout: number | undefined;
}

/** The mesh that owns a key prefix. */
export interface QueueOwner {
  readonly meshId: string;
  /**
   * Meshes that it replaced in disaster recovery. Their data is not trusted, and is overwritten by a restore.
   */
  readonly supersedes: readonly string[];
}

/** Encodes the owner for the scripts. See `position.open` in applied.lua. */
export function ownerArgument(owner: QueueOwner | undefined): string {
  return owner === undefined ? "-" : [owner.meshId, ...owner.supersedes].join(" ");
}

/**
 * Classifies the stored data relative to `owner`. Data without a recorded owner is treated as belonging to
 * `owner`.
 */
export function classifyOwnership(
  { meshId }: AppliedValue,
  owner: QueueOwner | undefined,
): "own" | "superseded" | "foreign" {
  if (meshId === undefined || owner === undefined || owner.meshId === meshId) return "own";
  return owner.supersedes.includes(meshId) ? "superseded" : "foreign";
}

const VALUE_PATTERN = /^(-?\d+) ?(\d*) ?([\d-]*) ?(\S*) ?(\d*)$/;

/** @param value the stored value, or null for an empty Redis */
export function parseApplied(value: string | null): AppliedValue {
  if (value === null) {
    return { index: 0, term: 0, lastEvent: undefined, meshId: undefined, layout: undefined };
  }
  const [, index, term, last, mesh, layout = ""] = VALUE_PATTERN.exec(value) ?? [];
  const lastEventIndex =
    last === undefined || last === "" || last === "-" ? undefined : Number(last);
  return {
    index: index === undefined ? PARTIALLY_UPDATED : Number(index),
    term: Number(term ?? 0),
    lastEvent: lastEventIndex,
    meshId: mesh === undefined || mesh === "" || mesh === "-" ? undefined : mesh,
    layout: layout === "" ? undefined : Number(layout),
  };
}
