// The codes and MessagePack arrays that TypeScript and the Lua scripts share. Each export has the same name in Lua;
// see ../script-constants.ts. What Redis stores must stay readable, so its fields and codes can only be appended.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { group, record } from "./define-layout.js";

// Commands. A DATA_POSITION is that of large data among the payload arguments, or 0 if the definition has the data.

/** An entry follows the rules of its mesh VERSION. See old-formats/rules.ts. */
export const ENTRY = record(
  "INDEX AT_MS COMMANDS VERSION",
  "SUBMISSIONS", // the number of sequences that it has used
  "ORDERED_QUEUES",
);
export const COMMAND_KIND = {
  SUBMIT: 1,
  ASSIGN: 2,
  FINISH: 3,
  RELEASE: 4,
  CANCEL: 5,
  RETRY: 6,
  PROMOTE: 7,
  EDIT: 8,
  CHECK_CHUNKS: 9,
  DROP: 30,
  EXPIRE: 31,
  OVERDUE: 32,
  SETTLE: 33,
  OPERATE: 60,
  RECORD_STEPS: 90,
  SUSPEND: 91,
  KEEP: 95,
  WRITE_VARIABLES: 96,
  TRANSACT: 97,
} as const;
/** A command that has only items, and the start of every command that names tasks. */
export const COMMAND = record("KIND ITEMS");
/** The item of a command that has no item layout of its own, and the start of every other item. */
export const ITEM = group("ID");

export const SUBMIT = record("KIND ITEMS KEYS_UNTIL_MS");
/** A transaction adds a function that completes each new state. */
export const INNER_SUBMIT = record("KIND ITEMS KEYS_UNTIL_MS ON_CREATED");
export const SUBMIT_ITEM = group(
  "ID LANE SEQUENCE RUN_AT IDEMPOTENCY_KEY DEFINITION",
  "DATA_POSITION", // or the ID that the leader has matched it with
  "OPTIONS",
);
export const ASSIGN = record("KIND ITEMS NODE_ID");
export const ASSIGN_ITEM = group("ID ATTEMPT");
/** The start of every item that ends an attempt. */
export const FENCED_ITEM = group("ID FENCE");
/** An item of CHECK_CHUNKS, which precedes the commands that end these attempts. */
export const CHUNK_COUNT = group("ID FENCE COUNT");
export const FINISH_ITEM = group(
  "ID FENCE STARTED_AT FINISHED_AT STATUS",
  "VALUE", // the result, or a TaskError
  "DETAIL", // whether the result is large, or a FAILURE
);
export const FAILURE = record("OUTCOME MESSAGE RUN_AT STACK RESETS_ATTEMPTS SKIPS_ROLLBACK");
/** OUTCOME is 0 if a prefetched task never started. */
export const RELEASE_ITEM = group("ID FENCE OUTCOME CAUSE RUN_AT");
/** SNOOZE_MS is -1 for none. The waits are as in a SUSPENSION. */
export const SUSPEND_ITEM = group(
  "ID FENCE SNOOZE_MS FOR_CHILDREN SLEEPS EVENTS RESETS_ATTEMPTS IS_ROLLED_BACK",
  "JOURNAL_WAITS", // false for a worker of release 0.6
);
export const JOURNAL_WAITS = record("KNOWN_EVENTS CHILD_IDS RETRIES IS_FINAL FAILS_FAST");
/** DURATION is -1, EVENT_ID is 0 and FACT is false for none. */
export const STEP_ITEM = group("ID FENCE KIND NAME DURATION VALUE EVENT_ID FACT");
/** BYTES is a mesh.v1.Fact. */
export const FACT_WRITE = record("BYTES DECLARES_ROLLBACK IS_STOP");
/** Added to the KIND of a STEP_ITEM. */
export const STEP_FLAG = { RESERVED: 16 } as const;
export const KEEP_ITEM = group("ID STATE DATA RESULT");

export const OPERATE = record("KIND ITEMS INNER_KIND KEY EXPIRES_AT_MS ARGUMENT");
/** Cancel, Retry, Edit and Drop. client-commands.lua describes the ARGUMENT of each. */
export const CLIENT_COMMAND = record("KIND ITEMS ARGUMENT");
export const CANCEL_CAUSE = { PARENT_FAILED: 1 } as const;
export const RETRY_FLAGS = record(
  "ONLY_DEAD AWAITS_DEPENDENCIES KEEPS_DELAYS",
  "UNREAD_FROM", // the first sequence that the leader has not read, or false
  "DEAD_DESCENDANTS", // their IDs if only failed work is retried, or false
  "ANCESTORS", // IDs of the stopped ones to retry too
  "FACT VALUE", // a FACT_WRITE for the journal of each of its own tasks
  "IS_RESOLUTION", // the fact is stored even if it is the task's first
  "STEP DIGEST", // the step to retry from; optional
);
/** SOURCE is a definition with the new values. PRIORITY and RUN_AT are -1 if unchanged. */
export const EDIT_VALUES = record("SOURCE HAS_DATA DATA_POSITION PRIORITY RUN_AT");

export const PROMOTE = record("KIND LIMIT");
export const SETTLE = record("KIND LIMIT SWEPT_IDS SWEPT_AT");
export const OVERDUE = record("KIND ITEMS ERROR");
export const EXPIRE = record(
  "KIND LIMIT RULES",
  "KEY_LIMIT", // expired idempotency keys to remove
  "MAX_EVENT_RECORDS", // 0 keeps all
  "REDACTED", // keys of operations
  "FORGOTTEN", // names of queues
);
export const EXPIRE_RULE = group(
  "STATUS FINISHED_BEFORE MAX_COUNT",
  "SET_SUFFIX", // see retention_of in options.lua
  "CHANGED_THROUGH", // the last entry that may have changed a task, or 0 for any
);

export const VARIABLE_WRITE = record("ID QUEUE REVISION CONDITIONS CHANGES NOTICES");
/** REVISION is -1 for any. */
export const WRITE_CONDITION = group("KEY REVISION");
/** ID is "" for a variable of the queue, and VALUE is false to delete it. */
export const WRITE_CHANGE = group("ID KEY VALUE UNTIL_MS KEEPS_EXPIRY");

// Transactions and queries. transaction.proto and query.proto define their meaning. Absent values are false.

export const TRANSACT = record("KIND SESSION SEQUENCE SETTLED_THROUGH CALL_IDS TRANSACTIONS");
/** ENDING is a Finish or Release command of one item. */
export const TRANSACTION = record(
  "QUEUE CONDITIONS COUNTERS ENDING CHANGES PREDICTED_NUMBER LOOK_AHEAD",
);
/** STATES has one digit for each permitted state. Absent text is "". */
export const TASK_REF = record("QUEUE STATES ID UNIQUE_KEY LINK IS_NUMBERED");
export const VARIABLE_REF = record("QUEUE OWNER KEY");
export const PARENT_REF = record("REF RESULT_KEY ERROR_KEY POLICY");

export const TEST_KIND = { TASK: 1, VARIABLE: 2, ANY_TASK: 3 } as const;
export const TEST = record("KIND IS_NEGATED");
export const TASK_TEST = record(
  "KIND IS_NEGATED REF REVISION IS_BLOCKED OTHER_THAN HAS_STARTED MAX_STAMP IS_RANKED IS_RELATED",
);
export const VARIABLE_TEST = record(
  "KIND IS_NEGATED REF REVISION AT_LEAST IS_PERMANENT LINKS_TO PREFIX_COUNT",
);
export const ANY_TASK_TEST = record("KIND IS_NEGATED STATES");

export const PLACEMENT_KIND = { AT_END: 1, AT_TIME: 2, PARK: 3, RELEASE: 4, FINISH: 5 } as const;
export const PLACEMENT = record("KIND VALUE");
/** Ends with the fields of a PARK. */
export const PARK_PLACEMENT = record("KIND FOR_CHILDREN HELD DELAY FRONT NOTICE");

export const CHANGE_KIND = {
  BRANCH: 1,
  SUBMIT: 2,
  EDIT: 3,
  CANCEL: 4,
  DELETE: 5,
  TRIM: 6,
  SET: 7,
  INCREMENT: 8,
  PUBLISH: 9,
  REPORT: 10,
  EACH: 11,
} as const;
export const CHANGE = record("KIND FIRST_ARGUMENT");
export const BRANCH_CHANGE = record("KIND CONDITIONS CHANGES EXITS");
export const SUBMIT_CHANGE = record(
  "KIND ITEM KEYS_UNTIL_MS IS_NUMBERED EXTERNAL_ID RANK PLACEMENT PARENT LIST STAMP",
);
export const EDIT_CHANGE = record(
  "KIND REF SOURCE HAS_DATA DATA_POSITION PRIORITY EXTERNAL_ID RANK PLACEMENT PARENT DETACHES",
);
export const CANCEL_CHANGE = record("KIND REF");
export const DELETE_CHANGE = record("KIND REF CASCADES");
export const TRIM_CHANGE = record("KIND DIGIT KEEP AGE_MS LIMIT");
export const SET_CHANGE = record("KIND REF TEXT VARIABLE_KIND LINK UNTIL_MS KEEPS_EXPIRY");
export const INCREMENT_CHANGE = record("KIND KEY AMOUNT UNTIL_MS");
export const PUBLISH_CHANGE = record("KIND TARGET TEXT SUBJECT WITH_RESULT WITH_NUMBER");
export const REPORT_CHANGE = record("KIND TAG TASK_REF VARIABLE_REF");
export const EACH_CHANGE = record("KIND FROM TO IS_REVERSED STOP LIMIT CURSOR TASK_TYPE CHANGES");

export const QUERY_REQUEST = record("QUEUE NOW_MS MAX_BYTES VARIABLE_PREFIX QUERIES");
export const QUERY_KIND = { TASK: 1, RANGE: 2, VARIABLE: 3, UNLISTED: 4 } as const;
export const QUERY = record("KIND FIRST_ARGUMENT");
export const TASK_QUERY = record("KIND REF WITH_LOG");
export const RANGE_QUERY = record("KIND BLOCKED_REF FROM TO IS_REVERSED START STOP LIMIT CURSOR");
export const VARIABLE_QUERY = record("KIND OWNER_REF KEY IS_PREFIX AFTER LIMIT");
export const UNLISTED_QUERY = record("KIND STATUS DIGITS");

// The reply of the apply script. See ApplyOutcome.

export const OUTCOME = record(
  "INDEX DUPLICATES STALE CANCELLED RETRIED PROMOTED CONTRADICTIONS SETTLING RELEASED_KEYS",
  "STEP_VERDICTS WAKE_TIMES VARIABLE_WRITES TRANSACTIONS EVICTED CHECKED_NUMBERS NEW_CALLS",
  "SWEEPS",
);
export const DUPLICATE = record("ID EXISTING_ID");
/** STATUS is the previous one, or 0 if there is no such task. Only a retry has a STATE: the new one, or "". */
export const TASK_RESULT = record("ID STATUS STATE");
export const WRITE_RESULT = record("ID OUTCOME");
export const STEP_VERDICT = {
  STORED: 0,
  REPEATED: 1,
  TOO_LATE: 2,
  NO_TASK: 3,
  OVER_LIMIT: 4,
} as const;

// Stored in a task's run state. state-layout.ts declares the state itself.

/** An element of the history. ENDED_INDEX may be absent, and only a failure has a STACK. */
export const ATTEMPT = record(
  "NUMBER WORKER FENCE STARTED_AT FINISHED_AT OUTCOME MESSAGE ENDED_INDEX STACK",
);
export const SUSPENSION = record(
  "IS_TIMED", // 1: it resumes at RUN_AT
  "FOR_CHILDREN", // 0, or the RELATIVES that it waits for
  "FOR_SLEEPS FOR_EVENTS",
  "FOR_CHILD_IDS FOR_RETRIES", // absent for a worker of release 0.6, whose events are named by their slots
  "FAILS_FAST", // true if a dead or cancelled child also ends the wait; otherwise absent
);
export const RELATIVES = { DIRECT_CHILDREN: 1, ALL_DESCENDANTS: 2, BLOCKING_CHILDREN: 3 } as const;

export const OPTION = record(
  "DEADLINE UNIQUE_KEY", // 0 and "" for none
  "CANCEL_ON_FAILURE", // 1: it is cancelled if a dependency does not complete
  "AWAITED", // 1: other tasks wait for it, so it must be settled once it finishes
  "WAITS", // IDs of the dependencies that have not completed yet
  "FAMILY", // absent or 0 for none
  "DEBOUNCE RETENTION", // absent or false for none
  "ROLLBACK", // absent or false unless a step has an undo
  "ALERT", // absent or false unless the task has `onDead`
  "SWEEP", // absent or false unless it has bound children; the entry that made it unswept, or else 0
  "DEAD_HEAD", // absent unless it has ever died in an ordered queue
);
/** The parts of a SUBMIT_ITEM that do not depend on the death. The deadline in OPTIONS counts from 0. */
export const ALERT = record("LANE DEFINITION OPTIONS");
/** A PINNED task holds its key too, and is past its retention. */
export const DEAD_HEAD = { RELEASED: 0, HOLDS: 1, PINNED: 2 } as const;
export const ROLLBACK = record(
  "PHASE",
  "INDEX STATUS", // once it has started: the entry that started it, and the status that it delays
  "ATTEMPTS ERROR", // only while it is active: the values to restore
);
export const ROLLBACK_PHASE = { DECLARED: 1, ACTIVE: 2, FINISHED: 3 } as const;
export const FAMILY = record(
  "UNFINISHED_DEPENDENTS", // number of unfinished tasks that depend on this one
  "IS_HOLDING", // 1: it counts in UNFINISHED_DEPENDENTS of its dependencies
  "PARENT PARENT_SEQUENCE", // "" for none; the sequence is "" unless the parent counts it
  "HELD_BY_PARENT", // 1 until the parent has completed or is removed
  "CHILD_TOTAL CHILD_COMPLETED CHILD_DEAD CHILD_CANCELLED",
  "UNCOMPLETED_DEPENDENTS", // number of tasks that depend on this one and have not completed
  "IS_KEEPING", // 1: it counts in UNCOMPLETED_DEPENDENTS of its dependencies
  "CANCELLED_BY", // 0, or the ID of the task whose cancellation with descendants reached it
  "BY_ANCESTOR", // 1: CANCELLED_BY is an ancestor, and this task was unfinished when it was cancelled
  "KEY_HOLD", // 0, or whether it blocks its ordered key while it waits for children
  "INHERITS_POSITION", // 1: it runs in its parent's place while the parent waits
  "PLACEMENT", // only in a submission: a CHILD_PLACEMENT
  // Absent unless adoption.lua or descendants.lua has set them:
  "HAS_LINKS", // 1: it counts in UNCOMPLETED_DEPENDENTS of the tasks that it links to
  "ADOPTERS", // IDs of the other parents that count it, until they have completed or are removed
  "TREE",
);
export const KEY_HOLD = { KEEPS: 1, YIELDS: 2 } as const;
export const CHILD_PLACEMENT = record(
  "IS_LATE IS_ORDERED IS_PARENT_ORDERED ADOPTS JOINS_ANCESTORS IS_BOUND SCOPE",
);
export const TREE = record(
  "IS_BRANCH", // 1: its parent counts its branch
  "REPORTED_COUNTS", // the SUM of its branch as others count it; 0 for open
  "IS_STALE", // 1: Settle has yet to update REPORTED_COUNTS
  "OWNED SHARED", // 0, or the SUM of the branches of its own children, and of its adopted ones
  "BRANCHES", // number of children that these sums cover
  "SHARED_WITH", // IDs of the adopters that count its branch
  "OMISSION", // absent, or why it could not adopt a child
);
export const SUM = record("TOTAL COMPLETED DEAD CANCELLED");
export const OMISSION = { OUT_OF_SCOPE: 1, TOO_MANY: 2 } as const;
export const DEBOUNCE = record(
  "KEY", // with its scope
  "LATEST_RUN_AT", // 0 if it can be postponed without limit
  "DATA_AGE", // whether its key has had a newer task
);
export const DATA_AGE = { NEWEST: 1, OUTDATED: 2 } as const;
/** An age of -1 stands for the mesh's default. */
export const RETENTION = record("COMPLETED_MS FAILED_MS IS_COUNTED_BY_QUEUE");

export const LISTING = record(
  "EXTERNAL_ID RANK SORT_KEY",
  "PLACE", // digits that order it in its line; "" unless it is pending or running
  "BLOCKERS", // number of children that block it
  "PARK PARENTAGE", // 0 for none
  "KEY_PREFIX", // what precedes the external ID in its unique key; absent or false unless listed-keys.lua has the key
  "LIST", // absent or false for the default list
  "STAMP RERUN_AFTER", // absent or false for none
);
export const PARK = record("HELD DELAY FRONT NOTICE");
export const PARENTAGE = record(
  "BLOCKED_ID BLOCKED_SEQUENCE IS_BLOCKING RESULT_KEY ERROR_KEY FAILURE_POLICY",
);

// Stored in a task's steps. See steps.lua.

export const STEP = record(
  "INDEX AT KIND NAME FENCE ATTEMPT",
  "DURATION", // -1 for none
  "VALUE", // or the length of one that is stored separately
  "RESERVED", // optional; 1 if it counts against the reserved limits
  "SENT_NAME EVENT_ID SLOT", // only for a queued event; otherwise absent or false
  "FACT", // a mesh.v1.Fact, if that is the kind
);
export const STEP_KIND: Readonly<
  Record<"RUN" | "SLEEP" | "WAIT" | "EVENT" | "LINK" | "FACT", number>
> = {
  RUN: StepKind.RUN,
  SLEEP: StepKind.SLEEP,
  WAIT: StepKind.EVENT,
  EVENT: 4,
  LINK: 5,
  FACT: StepKind.FACT,
};
/** A series of TALLY groups. Those after the events are stored only if needed. */
export const USAGE = record(
  "STEPS STEP_BYTES EVENTS EVENT_BYTES",
  "RESERVED_STEPS RESERVED_STEP_BYTES RESERVED_EVENTS RESERVED_EVENT_BYTES LINKS LINK_BYTES",
);
export const TALLY = group("COUNT BYTES");

// Stored under kept keys. See kept-keys.lua.

/** Plain text has no KIND and no TASK. */
export const VARIABLE = record("REVISION TEXT KIND TASK");
/** UNBOUND is text whose owner's ID was unknown when it was encrypted. The last two copy a child's outcome. */
export const VARIABLE_KIND = { UNBOUND: 1, LINK: 2, RESULT: 3, ERROR: 4 } as const;

/** What an operation did. */
export const RESPONSE = record(
  "CHANGED_IDS",
  "STATUS", // the first task's previous one, or 0 if there is no such task
  "STATE", // its new state if it is the only task and was changed, or ""
  "KEY_HOLDER", // the task that holds its unique or debounce key, or ""
  "REJECTION", // only if its one task is unchanged; otherwise absent or false
  "ROLLBACKS", // the number that a cancellation has started; absent for none
);
export const REJECTION = {
  NO_TASK: 1,
  FINISHED: 2,
  NOT_FAILED: 3,
  OUTDATED_DATA: 4,
  UNIQUE_KEY_HELD: 5,
  DEBOUNCE_KEY_HELD: 6,
  UNKNOWN_STEP: 7,
  HAS_FOLLOW_UP: 8,
  RUNNING: 9,
  SUSPENDED: 10,
  NOT_DELETABLE: 11,
  STILL_NEEDED: 12,
  ROLLING_BACK: 13,
} as const;

export const SESSION = record("SETTLED_THROUGH FIRST_CALL");
/** The group with the sequence 0 has the call IDs of the latest call instead of results. */
export const SESSION_CALL = group("SEQUENCE RESULTS");
export const VERDICT = {
  CONDITION_FAILED: 0,
  APPLIED: 1,
  NOT_A_COUNTER: 2,
  REJECTED: 3,
  FOREIGN_SESSION: 4,
} as const;
export const TRANSACTION_RESULT = record(
  "VERDICT",
  "VALUE", // its number if it was applied, what its conditions found, or the key that is not a counter
  "REPORTS CURSOR",
);
/** VALUE is false if it was omitted. The last three describe a variable. */
export const REPORT = record("TAG REVISION STATE VALUE TTL_MS KEY KIND TASK");

// Stored in the event stream. See events.lua.

/** EVENT_RUN groups follow these fields. */
export const EVENT_RECORD = record(
  "PREVIOUS", // index of the previous entry that changed a task, so that a reader can detect a gap
  "AT_MS",
  "IS_LAST", // whether these are the last changes of the entry
);
/** Changes that differ only in the task. */
export const EVENT_RUN = group("STATUS ATTEMPTS WORKER LANE TYPE IDS");
/** CHANGES alternates between a position in the record and the number of the attempt. */
export const ENDED_ATTEMPTS = group("OUTCOME ERROR CHANGES");
/** The fields after the first are optional. */
export const DETAILS = record("EXTERNAL_ID NUMBER PREVIOUS RUN_AT RESULT TASK");
