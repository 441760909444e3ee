// An entry follows the rules of the mesh version that it was written at, so that an old log replays to the state that
// its release had. Every entry that a leader writes today follows all of them.

/**
 * The first mesh version of each rule. In Lua, it is compared with the version that an entry names, which is 0 before
 * version 5.
 */
export const RULE = {
  /** An attempt has the lease that its assignment names, instead of the short one. */
  RECORDED_LEASES: 3,
  /** Snapshots contain completed tasks. Before, a Keep command restored those that other tasks needed. */
  SAVED_COMPLETED_TASKS: 4,

  /** A key stays held across a leader change while an aborted handler runs. */
  REPLICATED_HOLDS: 5,
  /** The runs of each schedule are recorded. */
  SCHEDULE_RUNS: 5,
  /** A retried task that never started keeps its delay. */
  KEPT_DELAYS: 5,
  /** A debounced task knows whether its key has had newer data. */
  DATA_AGE: 5,
  /** An edit also replaces the data that a job stored while it was active. */
  EDITED_JOB_DATA: 5,
  /** The ID of a removed task is remembered, so that a resend does not create it again. */
  REMEMBERED_IDS: 5,
  /** A submission that matches a unique key keeps its idempotency key. */
  KEYS_OF_DUPLICATES: 5,

  /** A task has up to 10,000 events, instead of 1,000. */
  MANY_EVENTS: 6,
  /** A retry from a workflow's step also discards its nested steps. */
  NESTED_STEPS: 6,
  /** A retry from a step keeps the replay notices. */
  KEPT_NOTICES: 6,
  /** The response to an operation says why its task is unchanged. */
  REJECTION_REASONS: 6,

  /** Steps can have undos. */
  UNDOS: 7,
  /** A suspension can reset the attempts. */
  RESET_ATTEMPTS: 7,
  /** A parent can wake up for each child. */
  CHILD_EVENTS: 7,

  /** A task has up to 64 MiB of steps, instead of 8. */
  LARGE_STEPS: 8,
  /** A listed task has the smaller layout of abbreviation.ts, listing.lua and listed-keys.lua. */
  COMPACT_LISTINGS: 8,
  /** A rollback stops the invoked children that only its task's suspension names. */
  INVOKED_BY_SUSPENSION: 8,

  /** A task has up to 60,000 reserved records, instead of 40,000. */
  MANY_RECORDS: 9,
  /** A stream gets a gap if it lacks the last chunks of an attempt. */
  COUNTED_CHUNKS: 9,
  /** A listed task keeps the stamp of its submission. */
  STAMPS: 9,
  /** A condition can test all the variables with a prefix. */
  PREFIX_TESTS: 9,

  /** A submission with exclusive keys leaves a task of another queue or concurrency key unchanged. */
  EXCLUSIVE_KEYS: 10,
  /** A child or an alert records the concurrency keys that it came from. */
  SOURCE_KEYS: 10,
  /** An aborted handler keeps its slot in every concurrency limit, and not only its ordered key. */
  KEPT_SLOTS: 10,
} as const;
