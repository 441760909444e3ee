// Plausible bugs that the simulation must detect. Each replaces the only occurrence of a text in a file of src/queue.
const SCRIPTS = "redis/scripts/lib";
const SPECULATION = "leader/scheduler/speculative-state.ts";
const TRANSACTIONS = "leader/scheduler/transaction-queue.ts";
const PREDICTOR = "leader/scheduler/transaction-predictor.ts";
const NUMBERS = "leader/scheduler/job-numbers.ts";
const KEYED = "leader/scheduler/keyed-additions.ts";
const RESERVE = "leader/requests/reserve.ts";
const LEDGER = `${SCRIPTS}/ledger.lua`;
const PROGRESS = "leader/redis-pipeline/redis-progress.ts";

/** @type {Record<string, [file: string, correct: string, faulty: string]>} */
export const MUTATIONS = {
  "a backlog read ignores assignments in flight": [SPECULATION, "this.#claimed.has(id) ||\n", "\n"],
  "an edit leaves the old task in memory": [
    SPECULATION,
    "this.#proposedEdits.set(id, index);\n        pending.remove(id);",
    "this.#proposedEdits.set(id, index);",
  ],
  "cancelling an assignment in flight leaks its slot": [
    SPECULATION,
    "this.#freeSlot(change.running);",
    "",
  ],
  "forgetting a queue ignores an assignment in flight": [
    SPECULATION,
    " && !gates.hasAssignments(name)",
    "",
  ],
  "forgetting a queue ignores its stored tasks": [
    `${SCRIPTS}/upkeep-commands.lua`,
    'redis.call("EXISTS", task_keys_of(queue)) == 0',
    "true",
  ],
  "a transaction does not close its queue": [
    TRANSACTIONS,
    "this.#parts.gates.closedQueues.add(queue);",
    "",
  ],
  "a lost verdict leaves changed tasks in memory": [
    TRANSACTIONS,
    "for (const queue of queues) pending.removeQueue(queue);",
    "",
  ],
  "replayed outcomes are handled again": [
    PROGRESS,
    "if (outcome.index > previousTrustedAfterIndex) ",
    "",
  ],
  "a lost reply does not reload the backlog": [PROGRESS, "      backlog.invalidate();\n", ""],
  "reads trust a stale replica": [
    "redis/checked-reads.ts",
    "if (applied < index) throw",
    "if (applied < 0) throw",
  ],
  "a new leader does not count running tasks toward limits": [
    "leader/components.ts",
    "new QueueGates(queues, table.tasks())",
    "new QueueGates(queues)",
  ],
  "a new leader does not wait for earlier leases": [
    "leader/scheduler/worker-directory.ts",
    "?? this.#termStartMs + this.#handoverMs);",
    "?? 0);",
  ],
  "a resent transaction applies again": [
    `${SCRIPTS}/transaction-commands.lua`,
    "elseif skip_verdict then",
    "elseif false then",
  ],
  "a changed pending task is not reported": [
    `${SCRIPTS}/transaction-commands.lua`,
    "report(entry, OUTCOME.EVICTED, id)",
    "",
  ],
  "a resent operation applies again": [
    `${SCRIPTS}/client-commands.lua`,
    "if until_ms > at_ms then",
    "if until_ms > expires_at_ms then",
  ],
  "a bound child starts before Redis has seen its parent's failure": [
    "leader/scheduler/parent-holds.ts",
    "this.#proposed.has(id) || ",
    "",
  ],
  "a retried parent starts before its children continue": [
    "redis/records/task-view.ts",
    "boundTo: state.options.isUnswept",
    "boundTo: false",
  ],
  "a deletion ignores relatives that need the task": [
    `${SCRIPTS}/client-commands.lua`,
    "is_awaited(state) or is_needed(state)",
    "is_awaited(state)",
  ],
  "a suspension does not report its wake time": [
    `${SCRIPTS}/step-commands.lua`,
    "report(entry, OUTCOME.WAKE_TIMES, wake_at)",
    "",
  ],
  "a release uses an attempt": [
    `${SCRIPTS}/run-commands.lua`,
    "math.max(0, state[ATTEMPTS] - 1)",
    "state[ATTEMPTS]",
  ],
  "a snapshot misses tasks that change during it": [
    `${SCRIPTS}/flush.lua`,
    "if dump then save_images(changed) end",
    "",
  ],
  "a restore forgets unsettled dependents": [
    `${SCRIPTS}/options.lua`,
    'redis.call("ZADD", KEY.SETTLING, state[STATUS] == COMPLETED and 1 or 0, id)',
    "",
  ],
  "a held parent wakes early": [`${SCRIPTS}/parentage.lua`, "not park[PARK.HELD] and ", ""],
  "a removed task's ID is forgotten": [
    `${SCRIPTS}/removal.lua`,
    "remember_ids(ids, entry[ENTRY.AT_MS])",
    "",
  ],
  "a resend confirms its session to a new leader": [
    PREDICTOR,
    "newCalls[position] === true",
    "newCalls[position] !== undefined",
  ],
  "a resend counts as new at a new leader": [PREDICTOR, "session.isConfirmed && ", ""],
  "a resend of the latest call counts as new": [
    PREDICTOR,
    "sequence > session.lastSequence",
    "sequence >= session.lastSequence",
  ],
  "a resend lowers its session's sequence": [
    PREDICTOR,
    "Math.max(session.lastSequence, sequence)",
    "sequence",
  ],
  "a predicted task overtakes one that only Redis knows": [
    PREDICTOR,
    "mayMakePending(transaction) && !this.#requeue(requeues[position])",
    "false",
  ],
  "a probe outlives a write of its key": [
    KEYED,
    "if (names.some(isWritten)) return undefined;",
    "",
  ],
  "a probe outlives a write of its counter": [KEYED, "isWritten(name) ?", "false ?"],
  "a probe outlives a native submission": [KEYED, "probe.index < this.#unknownIndex", "false"],
  "a probe ignores a key that is taken": [
    "redis/scripts/keys-probe.lua",
    "refs.with_unique_key(queue, key) or ",
    "",
  ],
  "a report after an exit is predicted": [PREDICTOR, "mayHaveExited ? undefined : ", ""],
  "a counter reset in a branch goes unnoticed": [
    NUMBERS,
    "this.#forgetUsedBy(kind.value.changes, ownQueue);",
    "continue;",
  ],
  "an earlier attempt may use the reserve": [
    RESERVE,
    "running?.fence !== writer.fence",
    "running === undefined",
  ],
  "the reserve counts only the last write": [
    RESERVE,
    "period.reserveUsedBytes += bytes;",
    "period.reserveUsedBytes = bytes;",
  ],
  "the end of an attempt needs room in Redis": [
    "leader/requests/transactions.ts",
    "if (logged.ending === undefined) {",
    "{",
  ],
  "a missing value is not checked if others are read with it": [
    LEDGER,
    '["MGET"] = "read each"',
    '["MGET"] = "look up"',
  ],
  "a write records the actual size, which hides a loss": [
    LEDGER,
    '"XX", "INCR", string.format("%d", change), key)',
    '"XX", "INCR", ledger.size_of(key) - (call("ZSCORE", KEY.LEDGER, key) or 0), key)',
  ],
  "a size check ignores the script's own writes": [
    LEDGER,
    "size + (changes[key] or 0) ~=",
    "tonumber(size) ~=",
  ],
  "a new leader forgets what named limits have admitted": [
    "controls/queue-gates.ts",
    "restore(committed.limits.toSnapshot());",
    "restore(committed.limits.toSnapshot().map((one) => ({ ...one, recent: [], rateWholeMs: 0 })));",
  ],
  "a resumed key is not read again": [
    "pending/line.ts",
    "this.unblock(key);\n    this.loader.handleLimitChange(this.#newestIndex);",
    "this.unblock(key);",
  ],
};
